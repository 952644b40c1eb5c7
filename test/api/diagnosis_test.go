package api

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
)

func (a *apiWorld) testDiagnosisIsForAdminsAndTheUser(t *testing.T) {
	p := a.Add(t, "diagnosed")
	a.ConnectRaw(2, p)
	a.AdminClient.Want(t, http.StatusOK, "DELETE", "/v1/users/diagnosed/connections", nil)
	cluster.WaitFor(t, 10*time.Second, "the disconnect", func() error {
		var d bus.UserDiagnosis
		a.API(3, p).Want(t, http.StatusOK, "GET", "/v1/users/diagnosed/diagnosis", nil).Decode(t, &d)
		if len(d.Disconnects) == 0 || d.Disconnects[0].Reason != "kicked" {
			return fmt.Errorf("%+v", d)
		}
		return nil
	})
	a.AdminClient.Want(t, http.StatusOK, "GET", "/v1/users/diagnosed/diagnosis", nil)
	a.AdminClient.Want(t, http.StatusOK, "GET", "/v1/connection-events?user=diagnosed&all=true", nil)
	a.AdminClient.Want(t, http.StatusNotFound, "GET", "/v1/connection-events?user=nobody", nil)
	a.API(3, p).Want(t, http.StatusForbidden, "GET", "/v1/users/"+a.Admin.Key().NKey()+"/diagnosis", nil)
	a.API(3, p).Want(t, http.StatusOK, "GET", "/v1/connection-events", nil)
	a.API(3, p).Want(t, http.StatusForbidden, "GET", "/v1/connection-events?app_account=shop", nil)
}
