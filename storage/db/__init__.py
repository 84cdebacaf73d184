"""The SQLite database that holds a member's keys and metadata: schema, queries and writer."""
