"""Holds a seat at each URL with the client that openapi-generator writes for Python, and edits a child."""

import sys

import openapi_client as api

for url in sys.argv[1:]:
    client = api.ApiClient(api.Configuration(host=url))
    held = api.SeatApi(client).seat_hold("a1", api.SeatHold(guest="ann"))
    assert held.state.until > 2**32, held
    assert api.TallyApi(client).tally_add("a", api.TallyAdd(by=2)).reply == 2
    api.OrgApi(client).org_rename("acme", api.OrgRename(name="Acme"))
    edited = api.OrgIssueApi(client).org_issue_edit("acme", "17", api.OrgIssueEdit(title="Login", assignee=None))
    assert edited.id == "acme/17", edited
