"""Communication between the actors of a member, and between members."""
