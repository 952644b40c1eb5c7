//go:build released

package main

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

type member struct {
	SSO    bus.SSOSettings
	Groups []string
	Own    []bus.AccountGrant
	At     time.Time
}

func logIn(m member) session {
	s := session{Chosen: m.SSO.AccountsOf(m.Groups)}
	grants := m.Own
	for _, given := range s.Chosen {
		given.AccountRights = given.For("b")
		grants = append(grants, bus.AccountGrant{AccountAccess: given, GrantedBy: bus.SSOActor})
	}
	a := access.Access{User: bus.User{Handle: "b"}.WithAccountGrants(grants)}
	if part, _ := a.ForLogin(access.Login{Account: "shop"}, m.At); part != nil {
		granted, _ := part.Account()
		s.Tags = part.Tags()
		s.Minted = granted.CredentialPermissions()
	}
	return s
}
