package golock

import (
	"cmp"
	"encoding/json"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// sandbox is the line that `trouped sandbox` prints.
type sandbox struct {
	Endpoints  []string `json:"endpoints"`
	ControlURL string   `json:"control_url"`
	FaultKey   string   `json:"fault_key"`
}

// answer has the fields of the control API's responses that these tests use.
type answer struct {
	ID    string
	Hits  int
	Error string
}

// startSandbox runs a member until the test ends. $SANDBOX replaces the command.
func startSandbox(t *testing.T) (box sandbox) {
	words := strings.Fields(cmp.Or(os.Getenv("SANDBOX"), "trouped sandbox"))
	command := exec.Command(words[0], words[1:]...)
	command.Stderr = os.Stderr
	stdin, err := command.StdinPipe()
	check(t, err)
	stdout, err := command.StdoutPipe()
	check(t, err)
	check(t, command.Start())
	t.Cleanup(func() {
		check(t, stdin.Close())
		check(t, command.Wait())
	})
	check(t, json.NewDecoder(stdout).Decode(&box))
	return box
}

// call sends a request to the control API.
func (box sandbox) call(t *testing.T, method, path, body string) (found answer) {
	t.Helper()
	request, err := http.NewRequest(method, box.ControlURL+path, strings.NewReader(body))
	check(t, err)
	request.Header.Set("Fault-Key", box.FaultKey)
	response, err := http.DefaultClient.Do(request)
	check(t, err)
	defer response.Body.Close()
	check(t, json.NewDecoder(response.Body).Decode(&found))
	if response.StatusCode != http.StatusOK {
		t.Fatalf("%s %s: %s", method, path, found.Error)
	}
	return found
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
