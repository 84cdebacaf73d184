"""The archiver: continuous backup to a directory or to S3-compatible storage."""
