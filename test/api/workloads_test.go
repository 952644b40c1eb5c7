package api

import (
	"net/http"
	"os"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/test/external"
)

const unreachableIssuer = "https://127.0.0.1:1"

func workloadRule(issuer string) map[string]any {
	return map[string]any{"issuer": issuer, "app_account": "shop", "claims": []any{map[string]any{"name": "sub", "value": "pods"}}}
}

// addWorkloadLogin adds the issuer prod, and a machine with the workload login k8s.
func (a *apiWorld) addWorkloadLogin(t *testing.T, machine string) bus.Change {
	t.Helper()
	a.Add(t, machine)
	a.AdminClient.MustChange(t, "PATCH", "/v1/users/"+machine, jsonObject{"machine": true})
	a.AdminClient.MustChange(t, "PUT", "/v1/users/"+machine+"/grants/shop", jsonObject{})
	a.AdminClient.MustChange(t, "PUT", "/v1/issuers/prod", jsonObject{"url": unreachableIssuer})
	return a.AdminClient.MustChange(t, "PUT", "/v1/users/"+machine+"/workloads/k8s", workloadRule("prod"))
}

// addReachableIssuer adds an issuer whose keys the nodes can fetch.
func (a *apiWorld) addReachableIssuer(t *testing.T, name string) {
	t.Helper()
	issuer := external.StartIssuer(t)
	ca, err := os.ReadFile(issuer.CAFile)
	if err != nil {
		t.Fatal(err)
	}
	a.AdminClient.MustChange(t, "PUT", "/v1/issuers/"+name, jsonObject{"url": issuer.URL, "ca": string(ca)})
}

// An admin gives a machine a workload login, which others do not see. Its issuer stays as long as it does.
func (a *apiWorld) testWorkloadLogins(t *testing.T) {
	created := a.addWorkloadLogin(t, "pods").Workload
	if created == nil {
		t.Fatal("the response lacks the login")
	}
	for client, sees := range map[string]bool{"admin": true, "bob": false} {
		caller := a.AdminClient
		if !sees {
			caller = a.As(a.Bob)
		}
		if r := caller.Want(t, http.StatusOK, "GET", "/v1/workloads", nil); strings.Contains(string(r.Body), created.Audience) != sees {
			t.Errorf("%s sees %s", client, r)
		}
	}
	a.AdminClient.Want(t, http.StatusOK, "GET", "/v1/issuers", nil)
	a.AdminClient.Want(t, http.StatusOK, "POST", "/v1/workloads/test", jsonObject{"token": "x"})
	setup := jsonObject{"handle": "pods", "replace": true, "app_accounts": []string{"shop"}}
	a.AdminClient.Want(t, http.StatusOK, "POST", "/v1/machines/check", setup)
	a.As(a.Bob).Want(t, http.StatusForbidden, "POST", "/v1/machines/check", setup)
	a.AdminClient.Want(t, http.StatusConflict, "DELETE", "/v1/issuers/prod", nil)
	a.AdminClient.MustChange(t, "DELETE", "/v1/users/pods/workloads/k8s", nil)
	a.AdminClient.Want(t, http.StatusConflict, "POST", "/v1/issuers/prod/fetch", nil) // the issuer is unreachable
	a.AdminClient.MustChange(t, "DELETE", "/v1/issuers/prod", nil)

	a.addReachableIssuer(t, "reachable")
	a.AdminClient.MustChange(t, "POST", "/v1/issuers/reachable/fetch", nil)
	a.AdminClient.MustChange(t, "DELETE", "/v1/issuers/reachable", nil)
}
