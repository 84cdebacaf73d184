"""Protection that was asked for is in effect, or the member does not start."""

from pathlib import Path

import pytest

from tests.support.supervisor.starting import starting
from trouped.supervisor.config.config import Config
from trouped.supervisor.config.errors import ConfigError
from trouped.supervisor.local.member import LocalMember

CLIENT = "listen-client-urls: https://127.0.0.1:1\n"
PEER = "listen-peer-urls: https://127.0.0.1:2\n"
CLIENT_TLS = f"{CLIENT}client-transport-security:\n  cert-file: c\n  key-file: k\n"
PEER_TLS = f"{PEER}peer-transport-security:\n  cert-file: c\n  key-file: k\n"
CA = "  trusted-ca-file: ca\n"
BACKUP = "backup-url: file:///backup\n"
CLIENT_FLAGS = (
    "--listen-client-urls=https://127.0.0.1:1 --advertise-client-urls=https://a:1 --auto-tls"
)
PEER_FLAGS = "--listen-peer-urls=https://127.0.0.1:2"


@pytest.fixture(autouse=True)
def _in_an_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def start(file: str, words: str = "") -> Config:
    """`words` are flags and NAME=VALUE variables. An empty `file` stands for none."""
    flags = [word for word in words.split() if word.startswith("-")]
    environ = dict(word.split("=", 1) for word in words.split() if word not in flags)
    Path("etcd.yaml").write_text(file)
    return starting([*flags, "--config-file=etcd.yaml"] if file else flags, environ)


def refusal(file: str, words: str = "") -> str:
    with pytest.raises(ConfigError) as caught:
        start(file, words)
    return str(caught.value)


@pytest.mark.parametrize(
    ("file", "key"),
    [
        (f"{CLIENT_TLS}client-cert-auth: true", "client-cert-auth"),
        (f"{CLIENT_TLS}  client_cert_auth: yes", "client-transport-security.client_cert_auth"),
        (f"{CLIENT_TLS}  trustedCAFile: ca", "client-transport-security.trustedCAFile"),
        (f"{CLIENT_TLS}  ca-file: ca", "client-transport-security.ca-file"),
        (f"{CLIENT_TLS}{CA}  allowed-cn: [a]", "client-transport-security.allowed-cn"),
        (f"{CLIENT_TLS}{CA}client-crl-file: crl", "client-crl-file"),
        (f"{CLIENT_TLS}ClientTLSInfo: {{ClientCertAuth: true}}", "ClientTLSInfo.ClientCertAuth"),
        (
            CLIENT_TLS + "client-transport-security.key-file: x",
            "client-transport-security.key-file",
        ),
        (
            CLIENT_TLS + "client_transport_security: {cert-file: x}",
            "client_transport_security.cert-file",
        ),
        (f"{CLIENT_TLS}{CA}peer-tls: {{trusted-ca-file: ca}}", "peer-tls.trusted-ca-file"),
        (f"{PEER_TLS}  peer-client-cert-auth: y", "peer-transport-security.peer-client-cert-auth"),
        (f"{PEER_TLS}{CA}peer-cert-allowed-cn: a", "peer-cert-allowed-cn"),
        ("backup: {url: 'file:///backup'}", "backup.url"),
        ("experimental-backup-url: file:///backup", "experimental-backup-url"),
        (f"{BACKUP}backup_retention: 0", "backup_retention"),
        ("initial_root_password_file: p", "initial_root_password_file"),
        ("peer_curve_secret_file: s", "peer_curve_secret_file"),
        ("dataDir: d", "dataDir"),
        ("members: [{data-dir: d}]", "members.data-dir"),
    ],
)
def test_a_misplaced_or_misspelled_key_is_refused(file: str, key: str) -> None:
    assert refusal(file).startswith(f"{key} has no effect, because this key is unknown")


@pytest.mark.parametrize(
    ("file", "word"),
    [
        (CLIENT_TLS, "--client-cert-auth"),
        (CLIENT_TLS, "ETCD_TRUSTED_CA_FILE=ca"),
        (CLIENT_TLS, "ETCD_CFG_CLIENT_CERT_AUTH=true"),
        (CLIENT_TLS + CA, "--trusted-ca-file=another"),
        (PEER_TLS, "ETCD_PEER_CLIENT_CERT_AUTH=1"),
        ("name: a", "--initial-root-password-file=p"),
        ("name: a", "ETCD_INITIAL_ROOT_PASSWORD_FILE=p"),
        ("name: a", "--backup-url=file:///backup"),
        (BACKUP, "--backup-retention=720h"),
        ("data-dir:", "ETCD_DATA_DIR=d"),
        ("", "ETCD_ROOT_PASSWORD=swordfish"),
        ("", "ETCD_ROOT_PASSWORD_FILE=swordfish"),
        ("", "etcd_client_cert_auth=true"),
        ("", "ETCD_PEER_CA_FILE=ca"),
        ("", "ETCD_EXPERIMENTAL_BACKUP_URL=file:///backup"),
        ("", "TROUPED_BACKUP_URL=file:///backup"),
        ("", "ETCD_DATADIR=d"),
    ],
)
def test_an_ignored_flag_or_variable_is_refused(file: str, word: str) -> None:
    text = refusal(file, word)

    assert text.startswith(f"{word.partition('=')[0]} has no effect, because")
    assert "swordfish" not in text


@pytest.mark.parametrize(
    ("words", "lack"),
    [
        ("--client-cert-auth", "an https URL in listen-client-urls"),
        ("ETCD_TRUSTED_CA_FILE=ca", "an https URL in listen-client-urls"),
        (f"{CLIENT_FLAGS} --client-crl-file=crl", "trusted-ca-file"),
        (f"{CLIENT_FLAGS} --client-cert-allowed-hostname=a", "trusted-ca-file"),
        (f"{CLIENT_FLAGS} --peer-trusted-ca-file=ca", "an https URL in listen-peer-urls"),
        (f"{PEER_FLAGS} --peer-auto-tls --peer-client-cert-auth", "peer-cert-file"),
        (f"{PEER_FLAGS} --peer-cert-file=c --peer-cert-allowed-cn=a", "peer-trusted-ca-file"),
        ("--backup-retention=720h", "backup-url"),
    ],
)
def test_a_setting_with_nothing_to_act_on_is_refused(words: str, lack: str) -> None:
    assert f"has no effect without {lack}" in refusal("", words)


@pytest.mark.parametrize(
    ("file", "words", "remedy"),
    [
        (CLIENT_TLS, "--client-cert-auth", "client-cert-auth under client-transport-security in"),
        (CLIENT_TLS + CA, "--client-crl-file=crl", "use flags instead of --config-file"),
        ("name: a", "--data-dir=d", "data-dir in etcd.yaml (any data so far is in a.etcd)"),
        ("", "ETCD_ROOT_PASSWORD=p", "set --initial-root-password-file"),
    ],
)
def test_the_refusal_names_the_right_place(file: str, words: str, remedy: str) -> None:
    assert remedy in refusal(file, words)


@pytest.mark.parametrize(
    ("file", "words"),
    [
        ("proxy: 'off'\ndiscovery:\ndebug: false\nbackup-dir: b\nkey: k", ""),
        ("client-cert-auth: false\nauto_tls: n\ncert-file:\nca-file: ''", ""),
        ("client-transport-security: {cert-file: , client-cert-auth: false, ca-file: }", ""),
        ("name: a", "--client-cert-auth=false ETCD_AUTO_TLS=0 ETCD_CERT_FILE= --name=b"),
        (CLIENT_TLS.replace(":1", ":1,http://127.0.0.1:3") + CA, ""),
        (f"{PEER_TLS}{CA}  ca-file: ca\n  peer-client-cert-auth: true\n  auto-tls: true", ""),
        (CLIENT_TLS + CA, "--client-cert-auth ETCD_TRUSTED_CA_FILE=ca"),
        (f"{BACKUP}backup-retention: 1h", "--backup-url=file:///backup ETCD_BACKUP_RETENTION=60m"),
        ("backup-interval: 2s", ""),
        ("Data-Dir: d\ndata_dir: e", "ETCD_DATA_DIR=f"),
        ("name: a", "--data-dir=./a.etcd"),
        ("", "ETCDCTL_CERT_FILE=c ETCD_CA_CERT_FILE=ca ETCD_BACKUP_PORT=1 DATA_DIR=d"),
        ("", "--listen-metrics-urls=https://127.0.0.1:3 --cert-file=c --trusted-ca-file=ca"),
        ("", "--client-cert-allowed-hostname= --backup-url="),
    ],
)
def test_harmless_settings_start(file: str, words: str) -> None:
    assert start(file, words).data_dir


def test_aliases_do_not_multiply_the_search() -> None:
    levels = [f"k{n + 1}: &k{n + 1} {{a: *k{n}, b: *k{n}}}" for n in range(100)]

    assert "data-dir has no effect" in refusal("\n".join(["k0: &k0 {data-dir: d}", *levels]))


def test_a_file_that_the_flag_replaces_may_not_ask_for_more_protection() -> None:
    Path("other.yaml").write_text(CLIENT_TLS + CA)
    variable = "ETCD_CONFIG_FILE=other.yaml"

    assert "--config-file replaces other.yaml" in refusal(CLIENT_TLS, variable)
    assert start(CLIENT_TLS + CA, variable).requires_client_certificates


@pytest.mark.parametrize(
    ("file", "words", "warning"),
    [
        ("", "--cert-file=c --key-file=k", "ignoring key and cert files"),
        ("", "--auto-tls", "--auto-tls has no effect"),
        ("", "--peer-auto-tls", "--peer-auto-tls has no effect"),
        ("", "--peer-cert-file=c --peer-key-file=k", "--peer-cert-file has no effect"),
        ("cert-file: c", "", "ignoring unknown keys"),
    ],
)
def test_a_certificate_beside_http_urls_only_warns(file: str, words: str, warning: str) -> None:
    assert any(warning in text for text, _ in start(file, words).warnings)


def test_auto_tls_beside_an_https_url_does_not_warn() -> None:
    assert not any("auto-tls" in text for text, _ in start("", CLIENT_FLAGS).warnings)


def test_an_ignored_certificate_is_refused_if_its_url_is_ignored_too() -> None:
    text = refusal("name: a", "ETCD_CERT_FILE=c ETCD_LISTEN_CLIENT_URLS=https://127.0.0.1:1")

    assert text.startswith("ETCD_CERT_FILE has no effect")


@pytest.mark.parametrize(
    ("words", "side"), [(CLIENT_FLAGS, ""), (f"{PEER_FLAGS} --peer-cert-file=c", "peer-")]
)
def test_client_cert_auth_needs_a_ca_file(words: str, side: str) -> None:
    words += f" --{side}client-cert-auth"

    assert f"every CA of the system: set {side}trusted-ca-file" in refusal("", words)
    start("", f"{words} --{side}trusted-ca-file=ca")


def test_one_refusal_names_every_problem() -> None:
    words = "--peer-trusted-ca-file=ca --client-cert-auth --data-dir=a --data-dir=b ETCD_CA_FILE=c"

    named = [problem.split()[0] for problem in refusal("", words).split("; ")]

    assert named == ["--data-dir", "ETCD_CA_FILE", "client-cert-auth", "peer-trusted-ca-file"]


@pytest.mark.parametrize(
    "words",
    [
        f"{CLIENT_FLAGS} --trusted-ca-file=secret --trusted-ca-file=b",
        f"{CLIENT_FLAGS} --trusted-ca-file=a --client-cert-auth --client-cert-auth=false",
        "--backup-url=file:///secret --backup-url=",
        "--auth-token=simple --auth-token=",
        "--wal-dir=secret --wal-dir=b",
        "--initial-cluster-state=existing --initial-cluster-state=new",
        "--config-file=secret --config-file=etcd.yaml",
    ],
)
def test_two_values_of_a_protective_flag_are_refused(words: str) -> None:
    Path("other.yaml").write_text("name: a")

    text = refusal("", words.replace("etcd.yaml", "other.yaml"))

    assert (
        text
        == f"{words.split()[-1].partition('=')[0]} is given twice, with different values: keep one"
    )


def test_equal_values_and_harmless_flags_may_be_repeated() -> None:
    start("", "--data-dir=a --data-dir=a --enable-faults=1 --enable-faults --name=a --name=b")
    start("", "--data-dir= --data-dir=a")
    start("", "--initial-cluster-state=new --initial-cluster-state=existing")


def test_flags_of_a_local_member_override_its_defaults(tmp_path: Path) -> None:
    kept = ["--data-dir=mine", "--auto-tls=false", "--backup-recipient=a", "--backup-recipient=b"]
    member = LocalMember(tmp_path, flags=["--auto-tls", *kept])

    words = [word for word in member.command() if word.startswith(("--data", "--auto", "--backup"))]

    assert words == kept


@pytest.mark.parametrize(
    ("file", "words", "name"),
    [
        ("name: a", "ETCD_INITIAL_CLUSTER_STATE=existing", "ETCD_INITIAL_CLUSTER_STATE"),
        ("name: a", "--initial-cluster=a=http://a:1,b=http://b:1", "--initial-cluster"),
        ("initial_cluster_state: existing", "", "initial_cluster_state"),
        ("name: a", "ETCD_FOLLOW=a:1", "ETCD_FOLLOW"),
        ("", "TROUPED_FOLLOW=a:1", "TROUPED_FOLLOW"),
    ],
)
@pytest.mark.parametrize("data", ["member/db/CURRENT", "member/wal/0.wal"])
def test_only_a_member_without_data_needs_its_cluster_settings(file, words, name, data) -> None:
    file, words = (f"{file}\ndata-dir: d", words) if file else ("", f"{words} --data-dir=d")
    assert refusal(file, words).startswith(f"{name} has no effect")

    Path("d", data).parent.mkdir(parents=True)
    Path("d", data).touch()
    start(file, words)


def test_ignored_cluster_settings_that_equal_the_files_are_harmless() -> None:
    cluster = "default=http://localhost:2380"
    words = f"ETCD_INITIAL_CLUSTER={cluster} ETCD_INITIAL_CLUSTER_STATE=new ETCD_FOLLOW="

    start(f"initial-cluster: {cluster}", words)
    start("name: a", "ETCD_INITIAL_CLUSTER=a=http://localhost:2380")


@pytest.mark.parametrize(
    ("line", "named"),
    [
        ("data-dir: d\N{NO-BREAK SPACE}", "no-break space (U+00A0)"),
        ("\N{NO-BREAK SPACE} data-dir: d", "no-break space (U+00A0)"),
        ("data-dir:\N{NARROW NO-BREAK SPACE}d", "narrow no-break space (U+202F)"),
        ("data-dir: 'd\N{ZERO WIDTH SPACE}'", "zero width space (U+200B)"),
    ],
)
def test_an_invisible_character_is_named_with_its_line(line: str, named: str) -> None:
    assert f"etcd.yaml, line 2: remove the {named}" in refusal(f"name: a\n{line}\n")


def test_a_comment_ends_at_a_carriage_return() -> None:
    assert "line 2: remove the no-break space" in refusal("#\rdata-dir: d\N{NO-BREAK SPACE}\r")


def test_a_no_break_space_may_be_in_a_comment_or_escaped() -> None:
    config = start('#\N{NO-BREAK SPACE}\ndata-dir: "d\\u00a0"  # a\N{NO-BREAK SPACE}b')

    assert config.data_dir == "d\N{NO-BREAK SPACE}"
