"""`troupectl explain KEY`: who writes a key, who holds a lock, and why a lease has ended.

Each member answers two queries about itself (`queries.py`). `memory.py` merges what the members
remember, `facts.py` draws the conclusions, and `sentences.py` puts them into words.
"""
