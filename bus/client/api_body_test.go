package client

import (
	"encoding/json"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
)

// An absent field, null and a zero each mean something else to the API.
func TestRequestBodiesKeepAbsentNullAndZeroApart(t *testing.T) {
	at := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	for _, c := range []struct {
		body any
		want string
	}{
		{grantBody(bus.GrantChange{}), `{}`},
		{grantBody(bus.GrantChange{ExpiresAt: &at}), `{}`},
		{grantBody(bus.GrantChange{Expires: true}), `{"expires_at":null}`},
		{grantBody(bus.GrantChange{Expires: true, ExpiresAt: &at}), `{"expires_at":"2030-01-01T00:00:00Z"}`},
		{grantBody(bus.GrantChange{MaxConnections: new(bus.ConnectionLimit)}), `{"max_connections":0}`},
		{memberBody(bus.MemberGrant{Role: bus.Reader, Admission: []byte{}}), `{"role":"reader"}`},
		{apibody.PatchUser{}, `{}`},
		{apibody.PatchUser{Machine: new(false)}, `{"machine":false}`},
		{apibody.PatchRoom{Description: new("")}, `{"description":""}`},
		{apibody.RenewHook{}, `{}`},
		{apibody.RenewHook{ExpiresIn: new(apibody.Seconds)}, `{"expires_in_seconds":0}`},
		{apibody.CreateHook{Name: "a"}, `{"name":"a"}`},
		{apibody.CreateHook{Name: "a", ExpiresIn: apibody.Seconds(90500 * time.Millisecond)}, `{"name":"a","expires_in_seconds":90}`},
		// The API rejects 0. Without the field, the hook would never expire.
		{apibody.CreateHook{Name: "a", ExpiresIn: apibody.Seconds(time.Millisecond)}, `{"name":"a","expires_in_seconds":0}`},
	} {
		if got, err := json.Marshal(c.body); err != nil || string(got) != c.want {
			t.Errorf("%+v is sent as %s (%v), want %s", c.body, got, err, c.want)
		}
	}
}
