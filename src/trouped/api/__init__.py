"""etcd's client APIs, and the interface that they need from the gateway actor."""
