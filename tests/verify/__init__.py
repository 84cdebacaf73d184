"""The slow tests' two commands: the release check (`__main__.py`) and the search (`search.py`)."""
