"""The startup of a member: every step between reading its flags and running its supervisor."""
