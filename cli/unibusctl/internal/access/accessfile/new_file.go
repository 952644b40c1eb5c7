package accessfile

import (
	"time"

	"unibus.internal/bus"
)

// Machine is a machine user (an application) that uses one application account.
type Machine struct {
	Handle    bus.Handle
	Account   bus.AppAccount
	Rights    bus.AccountRights
	NKey      string // its public key; empty if it logs in with a login token
	ExpiresAt *time.Time
}

// FileOfMachines returns an access file that adds the machine users, and grants each its account. accounts must include
// all of those accounts.
func FileOfMachines(accounts []bus.AppAccount, machines []Machine) File {
	f := File{Version: Version3, Users: map[bus.Handle]User{}, Accounts: map[bus.AppAccount]Account{}}
	for _, name := range accounts {
		f.Accounts[name] = Account{Users: map[bus.Handle]Grant{}}
	}

	for _, m := range machines {
		u := User{Key: m.NKey, GenerateKey: m.NKey == "", Machine: new(true), Expires: FormatOptionalTime(m.ExpiresAt)}
		if m.NKey != "" { // a key needs a default account, whereas a login token specifies its own
			u.DefaultAccount = m.Account
		}
		f.Users[m.Handle] = u
		f.Accounts[m.Account].Users[m.Handle] = GrantOf(m.Rights, "")
	}
	return f
}
