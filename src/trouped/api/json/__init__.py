"""The JSON gateway: the gRPC services as JSON over HTTP and WebSocket."""
