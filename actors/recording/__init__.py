"""Records every input of an actor in a running member, and replays the actor alone from them."""
