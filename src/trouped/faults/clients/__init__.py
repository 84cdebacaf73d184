"""Injects faults that are aimed at a member's clients. actors/gateway/faults carries them out."""
