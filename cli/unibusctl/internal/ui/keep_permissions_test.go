package ui

import (
	"testing"

	"unibus.internal/bus"
)

// A form that keeps a user's permissions must not leave them to the API's default of full access, even if the user's
// grant ends before the request arrives.
func TestKeptPermissionsNeverDefaultToFullAccess(t *testing.T) {
	limited := bus.AccountAccess{Account: "shop", Mode: bus.AccountSubscribeOnly}
	byGroup := []bus.GrantInfo{{AccountAccess: limited, GrantedBy: bus.SSOActor}}
	direct := []bus.GrantInfo{{AccountAccess: limited, GrantedBy: "direct"}}
	newExpiry := bus.GrantChange{Expires: true}

	if _, err := keepPermissions(newExpiry, "shop", nil); bus.CodeOf(err) != bus.Invalid {
		t.Errorf("without a grant: got %v, want an invalid request", err)
	}
	if _, err := keepPermissions(bus.GrantChange{}, "shop", byGroup); bus.CodeOf(err) != bus.Invalid {
		t.Errorf("a group's grant without a change: got %v, want an invalid request", err)
	}

	change, err := keepPermissions(newExpiry, "shop", byGroup)
	if err != nil || change.Rights == nil || change.Rights.Mode != bus.AccountSubscribeOnly {
		t.Errorf("a group's grant: got %+v and %v, want its permissions", change, err)
	}
	if change, err := keepPermissions(newExpiry, "shop", direct); err != nil || change != newExpiry {
		t.Errorf("a direct grant: got %+v and %v, want only the expiry", change, err)
	}
}
