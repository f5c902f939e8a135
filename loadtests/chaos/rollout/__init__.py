"""Restarts of gateways under load, behind load balancers and at a distance."""
