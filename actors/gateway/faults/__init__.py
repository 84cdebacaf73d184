"""Carries out the faults aimed at clients (faults/clients). Used only with --enable-faults.

Without that flag this package is not imported, and no request passes through it.
"""
