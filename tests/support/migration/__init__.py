"""Support for the tests of live migration."""
