"""The links to the other members, whichever protocol carries them."""
