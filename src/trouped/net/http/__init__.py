"""HTTP/1.1 and HTTP/2, without I/O."""
