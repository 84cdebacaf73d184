"""Creates a new cluster or joins an existing one, before any actor starts."""
