"""The gateway actor: accepts client connections and serves the client APIs."""
