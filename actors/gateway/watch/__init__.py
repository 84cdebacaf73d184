"""Watch fan-out: reads events from the database and delivers them to watchers."""
