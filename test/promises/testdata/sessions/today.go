package main

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/ssorule"
)

type member struct {
	SSO    bus.SSOSettings
	Groups []string
	Own    []record.AccountGrant
	At     time.Time
}

func logIn(m member) session {
	s := session{Chosen: ssorule.AccountsOf(m.SSO, m.Groups)}
	grants := m.Own
	for _, given := range s.Chosen {
		given.AccountRights = given.For("b")
		grants = append(grants, record.AccountGrant{AccountAccess: given, GrantedBy: bus.SSOActor})
	}
	a := access.Access{User: record.User{Handle: "b"}.WithAccountGrants(grants)}
	if part, _ := a.ForLogin(access.Login{Account: "shop"}, m.At); part != nil {
		granted, _ := part.Account()
		s.Tags = part.Tags()
		s.Minted = natsperm.ForCredential(granted.AccountRights)
	}
	return s
}
