package api

import (
	"net/http"
	"testing"

	"unibus.internal/bus"
)

// A preview creates no service, and a repeated request changes nothing.
func (a *apiWorld) testServices(t *testing.T) {
	const path = "/v1/app-accounts/shop/services/shop-mailer"
	a.AdminClient.Want(t, http.StatusOK, "POST", path+"/preview", jsonObject{})
	a.AdminClient.Want(t, http.StatusNotFound, "GET", "/v1/users/shop-mailer", nil)
	a.As(a.Bob).Want(t, http.StatusForbidden, "PUT", path, jsonObject{})

	a.AdminClient.Want(t, http.StatusCreated, "PUT", path, jsonObject{})
	if repeated := a.AdminClient.MustChange(t, "PUT", path, jsonObject{}); !repeated.Already {
		t.Errorf("the repeated request: %+v", repeated)
	}
	var shown struct{ User bus.UserInfo }
	a.AdminClient.Want(t, http.StatusOK, "GET", "/v1/users/shop-mailer", nil).Decode(t, &shown)
	if u := shown.User; u.Home != "shop" || !u.Machine || !u.KeyDisabled {
		t.Errorf("the service is %+v", u)
	}

	// A client that doesn't know owners can list the invites only while there is nothing that it could prune.
	a.AdminClient.Want(t, http.StatusConflict, "GET", "/v1/invites", nil)
	a.AdminClient.MustChange(t, "POST", "/v1/users/shop-mailer/revoke", nil)
	a.AdminClient.Want(t, http.StatusOK, "GET", "/v1/invites", nil)
}
