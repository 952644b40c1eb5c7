package monitoring

import (
	"net/http"
	"testing"
)

func departedUserKnowsToken(t *testing.T, m *monitored, _ *prometheus) func() {
	admin := m.API(1, m.Admin)
	leaver := m.addUser("former-admin")
	m.addUser("inherited")
	admin.Want(t, http.StatusOK, "PATCH", "/v1/users/former-admin", dict{"role": "admin"})
	admin.Want(t, http.StatusOK, "PATCH", "/v1/users/inherited", dict{"machine": true})
	m.API(1, leaver).Want(t, http.StatusCreated, "POST", "/v1/users/inherited/tokens", dict{"rooms": true})

	admin.Want(t, http.StatusOK, "POST", "/v1/users/former-admin/revoke", nil)
	return func() { admin.Want(t, http.StatusOK, "POST", "/v1/users/former-admin/keep-secrets", nil) }
}
