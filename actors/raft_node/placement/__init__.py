"""Supplies the placement policy (policy/placement/) with measurements, and makes its moves."""
