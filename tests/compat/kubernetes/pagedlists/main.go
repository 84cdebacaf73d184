// Command pagedlists reads long lists in pages through the store of Kubernetes' API server, while
// objects change. Its argument is the endpoint of an empty etcd. It fails on any wrong page.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apiserver/pkg/apis/example"
	"k8s.io/apiserver/pkg/apis/example/install"
	examplev1 "k8s.io/apiserver/pkg/apis/example/v1"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/apiserver/pkg/storage/storagebackend/factory"
)

const (
	pods    = 5000
	writers = 20
	lists   = 10
)

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func open(endpoint string) (storage.Interface, func()) {
	scheme := runtime.NewScheme()
	install.Install(scheme)
	codec := serializer.NewCodecFactory(scheme).LegacyCodec(examplev1.SchemeGroupVersion)
	config := storagebackend.NewDefaultConfig("/registry", codec)
	config.Transport.ServerList = []string{endpoint}
	store, closeStore, err := factory.Create(
		*config.ForResource(schema.GroupResource{Resource: "pods"}),
		func() runtime.Object { return &example.Pod{} },
		func() runtime.Object { return &example.PodList{} },
		nil,
		"/pods",
	)
	must(err)
	return store, closeStore
}

func name(number int) string { return fmt.Sprintf("pod-%05d", number) }

func create(store storage.Interface, number int) {
	pod := &example.Pod{ObjectMeta: metav1.ObjectMeta{
		Name:        name(number),
		Annotations: map[string]string{"padding": strings.Repeat("x", 300)},
	}}
	must(store.Create(context.Background(), "/pods/"+pod.Name, pod, nil, 0))
}

// list checks that the pages have the first count pods, although one more is created after each.
// It returns how many pods there are afterwards.
func list(store storage.Interface, count int, limit int64) int {
	pager := storage.SelectionPredicate{
		Label: labels.Everything(), Field: fields.Everything(), Limit: limit,
	}
	listed, total, version := 0, count, ""
	for {
		var page example.PodList
		options := storage.ListOptions{Recursive: true, Predicate: pager}
		must(store.GetList(context.Background(), "/pods", options, &page))
		for _, pod := range page.Items {
			if pod.Name != name(listed) {
				log.Fatalf("item %d is %s", listed, pod.Name)
			}
			listed++
		}
		if version != "" && page.ResourceVersion != version {
			log.Fatalf("a page has version %s instead of %s", page.ResourceVersion, version)
		}
		remaining := 0
		if page.RemainingItemCount != nil {
			remaining = int(*page.RemainingItemCount)
		}
		if remaining != count-listed || (page.Continue == "") != (listed == count) {
			log.Fatalf("%d of %d are listed, and the page says that %d remain", listed, count, remaining)
		}
		if page.Continue == "" {
			return total
		}
		version, pager.Continue = page.ResourceVersion, page.Continue
		create(store, total)
		total++
	}
}

func main() {
	store, closeStore := open(os.Args[1])
	defer closeStore()
	var group sync.WaitGroup
	for writer := range writers {
		group.Go(func() {
			for number := writer; number < pods; number += writers {
				create(store, number)
			}
		})
	}
	group.Wait()
	count := pods
	for range lists {
		for _, limit := range []int64{0, 250, 500, 1000} {
			count = list(store, count, limit)
		}
	}
}
