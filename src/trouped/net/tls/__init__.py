"""TLS and certificates, for clients and peers."""
