"""Support for the tests of the continuous backup."""
