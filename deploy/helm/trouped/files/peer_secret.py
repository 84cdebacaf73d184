"""Creates the Secret with the members' certificate, unless it exists.

The arguments are the service account's directory, the Secret's name and the members' DNS name.
"""

import json
import os
import ssl
import sys
from datetime import UTC, datetime, timedelta
from http import HTTPStatus
from http.client import HTTPSConnection
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

CA_NAME = "CN=trouped-peer-ca"


def tls_files(host: str) -> dict[str, str]:
    """Return a certificate for ten years. Its CA's key is discarded, so it signs nothing else."""
    ca_key, key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
    now = datetime.now(UTC)

    def issue(name: str, own: ec.EllipticCurvePrivateKey, *extensions: x509.ExtensionType) -> str:
        builder = x509.CertificateBuilder(
            issuer_name=x509.Name.from_rfc4514_string(CA_NAME),
            subject_name=x509.Name.from_rfc4514_string(name),
            public_key=own.public_key(),
            serial_number=x509.random_serial_number(),
        )
        builder = builder.not_valid_before(now - timedelta(days=1))  # the nodes' clocks may differ
        builder = builder.not_valid_after(now + timedelta(days=3650))
        for extension in extensions:
            builder = builder.add_extension(extension, critical=name == CA_NAME)
        return builder.sign(ca_key, SHA256()).public_bytes(Encoding.PEM).decode()

    names = x509.SubjectAlternativeName([x509.DNSName(host)])
    usages = x509.ExtendedKeyUsage([x509.OID_SERVER_AUTH, x509.OID_CLIENT_AUTH])
    return {
        "ca.crt": issue(CA_NAME, ca_key, x509.BasicConstraints(ca=True, path_length=0)),
        "tls.crt": issue("CN=trouped-peer", key, names, usages),
        "tls.key": key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(),
    }


def create_secret(account: Path, name: str, host: str) -> None:
    """Ask the API server to create the Secret, and exit with its answer if it refuses."""
    secret = {
        "metadata": {"name": name},
        "type": "kubernetes.io/tls",
        "immutable": True,
        "stringData": tls_files(host),
    }
    server = HTTPSConnection(
        os.environ["KUBERNETES_SERVICE_HOST"],
        int(os.environ["KUBERNETES_SERVICE_PORT"]),
        timeout=30,
        context=ssl.create_default_context(cafile=account / "ca.crt"),
    )
    namespace, token = ((account / file).read_text().strip() for file in ("namespace", "token"))
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    server.request("POST", f"/api/v1/namespaces/{namespace}/secrets", json.dumps(secret), headers)
    response = server.getresponse()
    answer = json.load(response)
    if response.status != HTTPStatus.CREATED and answer.get("reason") != "AlreadyExists":
        sys.exit(f"cannot create the Secret {name}: {answer.get('message')}")


if __name__ == "__main__":
    create_secret(Path(sys.argv[1]), *sys.argv[2:])
