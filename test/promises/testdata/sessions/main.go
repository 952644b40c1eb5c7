// Sessions reads user records from stdin and prints how the services interpret each one. It compiles against both released
// and current versions of the bus module, so that tests can compare them.
package main

import (
	"encoding/json"
	"log"
	"os"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

type member struct {
	SSO    bus.SSOSettings
	Groups []string
	Own    []bus.AccountGrant
	At     time.Time
}

type session struct {
	Chosen []bus.AccountAccess
	Tags   []string
	Minted bus.SubjectPermissions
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

func main() {
	var members []member
	if err := json.NewDecoder(os.Stdin).Decode(&members); err != nil {
		log.Fatal(err)
	}
	var sessions []session
	for _, m := range members {
		sessions = append(sessions, logIn(m))
	}
	if err := json.NewEncoder(os.Stdout).Encode(sessions); err != nil {
		log.Fatal(err)
	}
}
