"""Exchanges member lists with processes that are not yet peers."""
