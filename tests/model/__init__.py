"""Formal models of protocols, which Spin checks exhaustively."""
