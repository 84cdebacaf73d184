"""The kinds of run. catalog.py names them."""
