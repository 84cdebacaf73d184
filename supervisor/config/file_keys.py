"""The schema of the configuration file: its keys, their nesting and their Go types.

The schema mirrors the Go structs into which etcd decodes the file, and is derived from the flags in
base/settings.py.
"""

from __future__ import annotations

from typing import Final

from trouped.base.flag import Flag, Kind
from trouped.base.settings import OWN_SECTION, SETTINGS
from trouped.supervisor.config.go_json import STRING_OR_DURATION, Struct

_TYPES: Final = {
    Kind.BOOL: "bool",
    Kind.INT: "int",
    Kind.UINT: "uint",
    Kind.UINT32: "uint32",
    Kind.DURATION: "time.Duration",
    Kind.STRINGS: "[]string",
}
_STRUCTS: Final = {
    "client-transport-security": "embed.securityConfig",
    "peer-transport-security": "embed.securityConfig",
    "socket-options": "transport.SocketOpts",
    "discovery-config": "v3discovery.DiscoveryConfig",
    "discovery-config.client": "clientv3.ConfigSpec",
    "discovery-config.client.secure": "clientv3.SecureConfig",
    "discovery-config.client.auth": "clientv3.AuthConfig",
}
_IN_CONFIG_JSON: Final = frozenset(
    {
        "advertise-client-urls",
        "client-transport-security",
        "cors",
        "feature-gates",
        "host-whitelist",
        "initial-advertise-peer-urls",
        "listen-client-http-urls",
        "listen-client-urls",
        "listen-peer-urls",
        "peer-transport-security",
    }
)

_WITHOUT_FLAG: Final = {
    "AdvertiseClientUrls": ("[]url.URL", "advertise-client-urls"),
    "AdvertisePeerUrls": ("[]url.URL", "initial-advertise-peer-urls"),
    "CORS": ("map[string]struct {}", "cors"),
    "ClientAutoTLS": ("bool", "client-transport-security: {auto-tls: ...}"),
    "ClientTLSInfo": ("transport.TLSInfo", "client-transport-security"),
    "FlagsExplicitlySet": ("map[string]bool", ""),
    "HostWhitelist": ("map[string]struct {}", "host-whitelist"),
    "ListenClientHttpUrls": ("[]url.URL", "listen-client-http-urls"),
    "ListenClientUrls": ("[]url.URL", "listen-client-urls"),
    "ListenMetricsUrls": ("[]url.URL", "listen-metrics-urls"),
    "ListenPeerUrls": ("[]url.URL", "listen-peer-urls"),
    "PeerAutoTLS": ("bool", "peer-transport-security: {auto-tls: ...}"),
    "PeerTLSInfo": ("transport.TLSInfo", "peer-transport-security"),
    "ServerFeatureGate": ("featuregate.featureGate", "feature-gates"),
    "client-transport-security.allowed-cn": ("[]string", ""),
    "client-transport-security.skip-client-san-verification": ("bool", ""),
    "discovery-config.client.auth.token": ("string", ""),
    "discovery-config.client.max-recv-bytes": ("int", ""),
    "discovery-config.client.max-request-bytes": ("int", ""),
    "discovery-config.client.secure.server-name": ("string", ""),
    "grpc-additional-server-options": ("[]grpc.ServerOption", ""),
}
"""Keys that etcd accepts in its configuration file but that correspond to no flag.

Each maps to (its Go type, the key that the user should write instead). The keys without dashes are
names of Go struct fields and are not meant for files. However, Go matches keys case-insensitively,
so a camelCase key such as `listenClientUrls` matches one of those fields, usually with a value of
the wrong type.
"""


def _type_of(flag: Flag) -> str:
    if flag.kind is Kind.DURATION and flag.section == OWN_SECTION:
        return STRING_OR_DURATION
    return flag.go_type or _TYPES.get(flag.kind, "string")


def _file_struct() -> tuple[Struct, dict[str, Flag]]:
    """Return the Go struct that describes the configuration file, and a map from key to flag."""
    flags = {flag.file_key: flag for flag in SETTINGS.values() if flag.file_key}
    keys: dict[str, dict[str, str | Struct]] = {name: {} for name in ("", *_STRUCTS)}
    types = {key: wanted for key, (wanted, _) in _WITHOUT_FLAG.items()}
    types |= {key: _type_of(flag) for key, flag in flags.items()}
    for key, wanted in types.items():
        parent, _, name = key.rpartition(".")
        keys[parent][name] = wanted
    for key in sorted(_STRUCTS, reverse=True):  # inner structs first
        parent, _, name = key.rpartition(".")
        keys[parent][name] = Struct(_STRUCTS[key], keys[key])
    owners = {name: "configJSON" if name in _IN_CONFIG_JSON else "Config" for name in keys[""]}
    return Struct("embed.configYAML", keys[""], owners), flags


FILE, FLAGS_BY_KEY = _file_struct()
MEANT: Final = {key.casefold(): meant for key, (_, meant) in _WITHOUT_FLAG.items() if meant}
"""Maps a mistaken configuration file key, in lower case, to the key that was probably meant."""
