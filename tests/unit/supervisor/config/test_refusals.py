"""Settings that etcd refuses to start with: its texts, levels and exit codes."""

import pytest

from trouped.supervisor.config.errors import ConfigError
from trouped.supervisor.config.load import parse


def refusal(*argv: str) -> ConfigError:
    with pytest.raises(ConfigError) as caught:
        parse(argv, {})
    return caught.value


TRACING = "distributed tracing configurition is not valid:"  # etcd's spelling
TLS = ("--cert-file=c", "--key-file=k")
LISTEN = ("--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=https://a:1")


@pytest.mark.parametrize(
    ("argv", "text"),
    [
        (["foo"], '"foo" is not a valid flag'),
        (["--", "--name"], '"--name" is not a valid flag'),
        (
            ["--election-timeout=499"],
            "--election-timeout[499ms] should be at least as 5 times as "
            "--heartbeat-interval[100ms]",
        ),
        (
            ["--election-timeout=50001"],
            "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
        ),
        (["--heartbeat-interval=0"], "--heartbeat-interval must be >0 (set to 0ms)"),
        (["--listen-peer-urls=http://a:1"], "expected IP in URL for binding (http://a:1)"),
        (["--listen-metrics-urls=http://:1"], "expected IP in URL for binding (http://:1)"),
        (
            ["--listen-client-urls=http://127.0.0.1:1"],
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            ["--initial-advertise-peer-urls=http://:1"],
            '--initial-advertise-peer-urls "http://:1" must be "host:port" '
            "(unexpected empty host (http://:1))",
        ),
        (
            ["--discovery-endpoints=http://d", "--initial-cluster=a=http://a:1"],
            "multiple discovery or bootstrap flags are set. "
            'Choose one of "initial-cluster", "discovery-endpoints" or "discovery-srv"',
        ),
        (
            ["--discovery-endpoints=http://d"],
            "both --discovery-token and --discovery-endpoints must be set",
        ),
        (
            ["--discovery-fallback=proxy"],
            'v2 proxy is deprecated, and --discovery-fallback can\'t be configured as "proxy"',
        ),
        (
            ["--enable-distributed-tracing", "--distributed-tracing-sampling-rate=-1"],
            f"{TRACING} (tracing sampling rate must be positive)",
        ),
        (
            ["--enable-distributed-tracing", "--distributed-tracing-sampling-rate=1000001"],
            f"{TRACING} (tracing sampling rate must be less than 1000000)",
        ),
        (
            ["--log-outputs=systemd/journal,stderr"],
            "running with systemd/journal but other '--log-outputs' values "
            """(["stderr" "systemd/journal"]) are configured with 'default'; """
            "override 'default' value with something else",
        ),
        (["--auto-compaction-mode=x"], 'unknown auto-compaction-mode "x"'),
        (["--auto-compaction-mode="], "undefined auto-compaction-mode"),
        (
            ["--compact-hash-check-time=-1m"],
            "--compact-hash-check-time must be >0 (set to -1m0s)",
        ),
        (
            ["--tls-min-version=TLS1.1"],
            'unexpected TLS version "TLS1.1" (must be one of: TLS1.2, TLS1.3)',
        ),
        (
            ["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
            "min version (TLS1.3) is greater than max version (TLS1.2)",
        ),
        (
            ["--tls-min-version=TLS1.3", "--cipher-suites=TLS_AES_128_GCM_SHA256"],
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ),
        (["--logger=capnslog"], "--logger=capnslog is removed in v3.5"),
        (["--log-format=x"], "unknown log format: x, supported values json, console"),
        (["--gateways=65"], "--gateways must be <=64 (set to 65)"),
    ],
)
def test_invalid_settings_are_logged_with_etcds_text_and_exit_with_1(
    argv: list[str], text: str
) -> None:
    error = refusal(*argv)

    assert str(error) == text
    assert (error.exit_code, error.level, error.msg) == (1, "warn", "failed to verify flags")
    assert error.fields == {"error": text}


@pytest.mark.parametrize(
    ("argv", "text"),
    [
        (["--cipher-suites=foo"], 'unexpected TLS cipher suite "foo"'),
        (
            LISTEN,
            "TLS key/cert (--cert-file, --key-file) must be provided for client url "
            "https://127.0.0.1:1 with HTTPS scheme",
        ),
        (
            ["--listen-metrics-urls=https://127.0.0.1:1"],
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
        ),
        (
            ["--listen-peer-urls=https://127.0.0.1:1"],
            "cannot listen on TLS for 127.0.0.1:1: KeyFile and CertFile are not presented",
        ),
        (
            [*TLS, *LISTEN, "--listen-client-http-urls=http://127.0.0.1:1"],
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url "
            "http://127.0.0.1:1",
        ),
        (
            ["--auto-compaction-retention=5x"],
            'error parsing CompactionRetention: time: unknown unit "x" in duration "5x"',
        ),
        (
            ["--auto-compaction-retention=99999999999999999999"],
            'error parsing CompactionRetention: time: invalid duration "99999999999999999999"',
        ),
        (["--auth-token=foo"], "auth: invalid auth options"),
        (["--auth-token=simple,x"], "auth: invalid auth options"),
        (["--auth-token=jwt"], "auth: invalid auth options"),
    ],
)
def test_errors_that_etcd_finds_at_startup_are_fatal(argv: list[str], text: str) -> None:
    error = refusal(*argv)

    assert str(error) == text
    assert (error.exit_code, error.level, error.msg) == (1, "fatal", "discovery failed")


@pytest.mark.parametrize(
    ("rotation", "text"),
    [
        ("{maxsize: 1}", "improperly formatted log rotation config: Expecting property name"),
        ("[]", "invalid log rotation config: expected a JSON object"),
        ('{"MaxSize": "1"}', "invalid log rotation config: MaxSize must be int"),
    ],
)
def test_malformed_log_rotation_is_refused(rotation: str, text: str) -> None:
    flags = ("--enable-log-rotation", "--log-outputs=log", "--log-rotation-config-json=")

    assert str(refusal(*flags[:2], flags[2] + rotation)).startswith(text)


def test_a_wrong_log_level_exits_with_2_as_etcd_s_panic_does() -> None:
    error = refusal("--log-level=foo")

    assert (str(error), error.exit_code) == ('panic: unrecognized level: "foo"\n', 2)


@pytest.mark.parametrize(
    ("flag", "bound", "beyond"),
    [
        ("manage-space-keep", ">=0", "-1ms"),
        ("stopped-exit-code", "<=255", "256"),
        ("gateways", "<=64", "65"),
        ("backup-interval", ">=100ms", "99ms"),
        ("backup-snapshot-interval", ">=1s", "999ms"),
        ("backup-retention", ">=0s", "-1ms"),
    ],
)
def test_a_flag_that_etcd_lacks_is_refused_only_beyond_its_bound(flag, bound, beyond) -> None:
    parse([f"--{flag}={bound[2:]}"], {})

    assert str(refusal(f"--{flag}={beyond}")) == f"--{flag} must be {bound} (set to {beyond})"
