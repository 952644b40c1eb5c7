package accessfile

import (
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
)

// This file checks an account file: an access file in which the owners of one application account describe its users.

// CheckAccountFile returns an error that lists everything in f which the owners of account can't manage.
func (f File) CheckAccountFile(account bus.AppAccount) error {
	var mistakes []string
	reject := func(what string, path ...any) {
		where := ""
		if len(mistakes) < MaxReportedMistakes { // finding a line takes time
			where = f.Locate(path)
		}
		mistakes = append(mistakes, where+what)
	}

	if f.Version < Version3 {
		reject(fmt.Sprintf("it needs version: %d", Version3), "version")
	}
	for _, section := range f.clusterSections() {
		reject("it can't have the section "+section, section)
	}
	for _, name := range slices.Sorted(maps.Keys(f.Accounts)) {
		if name != account {
			reject(fmt.Sprintf("it can't list account %.40s", name), "accounts", name)
		} else if len(f.Accounts[name].Groups) > 0 {
			reject("it can't list single sign-on groups", "accounts", name, "groups")
		}
	}

	for _, username := range slices.Sorted(maps.Keys(f.Users)) {
		entry := f.Users[username]
		for _, setting := range entry.adminSettings() {
			reject(fmt.Sprintf("it can't set %s for %.40s", setting, username), "users", username, setting)
		}
		if isService := (entry.Machine != nil && *entry.Machine) || len(entry.WorkloadLogins) > 0; isService && !entry.GenerateKey {
			reject(fmt.Sprintf("the service %.40s needs generate_key: true and machine: true", username), "users", username)
		}
		for _, name := range slices.Sorted(maps.Keys(entry.WorkloadLogins)) {
			if other := entry.WorkloadLogins[name].Account; other != account {
				reject(fmt.Sprintf("it can't have a workload login for account %.40q", other), "users", username, "workload_logins", name)
			}
		}
	}

	for _, t := range f.Tests {
		if t.Account != account {
			mistakes = append(mistakes, fmt.Sprintf("%sthe test %q is about something else", f.AtLine(t.Line), t.Text))
		}
	}

	if len(mistakes) == 0 {
		return nil
	}
	return bus.E(bus.Invalid, "%wwith --account, the file can only describe the users of account %s: %s", ErrFileProblem, account,
		JoinMistakes(mistakes)).WithHint("unibusctl access export --account %s prints a file to start from", account)
}

// clusterSections returns the names of f's sections that don't belong to any account.
func (f File) clusterSections() []string {
	return namesOfSet(map[string]bool{
		"sso": f.SSO != nil, "rooms": len(f.Rooms) > 0, "invites": len(f.Invites) > 0, "issuers": len(f.Issuers) > 0,
		"installations": len(f.Installations) > 0,
	})
}

// adminSettings returns the names of u's settings that change the user as a whole, which only an admin may do.
func (u User) adminSettings() []string {
	return namesOfSet(map[string]bool{
		"key": u.Key != "", "role": u.Role != "", "status": u.Status != "", "expires": u.Expires != "", "budget": u.Budget != nil,
		"key_disabled": u.KeyDisabled != nil, "default_account": u.DefaultAccount != "", "expires_after": u.ExpiresAfter != "",
	})
}

func namesOfSet(isSet map[string]bool) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(isSet)), func(name string) bool { return !isSet[name] })
}
