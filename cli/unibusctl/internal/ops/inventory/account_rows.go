package inventory

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/internal/natsd/shareset"
	"unibus.internal/internal/natsd/sys"
)

// AccountRows is the part of an inventory that lists application accounts and their shares (exports and imports).
type AccountRows struct {
	Accounts []Account
	Shares   []bus.AppShare
}

// Names returns the names of the accounts.
func (r AccountRows) Names() []bus.AppAccount {
	return (&Inventory{Accounts: r.Accounts}).AccountNames()
}

// Has reports whether there is an account with this name.
func (r AccountRows) Has(name bus.AppAccount) bool { return slices.Contains(r.Names(), name) }

// AddLoaded adds the accounts and shares that a running server lists in its metadata, unless r already has them.
func (r *AccountRows) AddLoaded(metadata map[string]string) {
	for name, limits := range sys.AppAccountsIn(metadata) {
		if !r.Has(name) {
			r.Accounts = append(r.Accounts, Account{
				Name: name, Limits: limits,
				AllowsLeaves:          slices.Contains(sys.LeafAccountsIn(metadata), name),
				AcceptsSingleReplicas: sys.AcceptsSingleReplicas(metadata, name),
			})
		}
	}
	r.Shares = append(r.Shares, SharesNotIn(r.Shares, sys.AppSharesIn(metadata))...)
}

// Bytes returns the rows as lines of an inventory.
func (r AccountRows) Bytes() []byte {
	var b bytes.Buffer
	for i, a := range r.Accounts {
		fmt.Fprintf(&b, "ACCOUNT_%d=%q\n", i+1, a.fileRow())
	}
	for i, s := range r.Shares {
		fmt.Fprintf(&b, "SHARE_%d=%q\n", i+1, s)
	}
	return b.Bytes()
}

// ReadAccountRows reads a file of ACCOUNT_ and SHARE_ lines, as written by [AccountRows.Bytes]. It ignores the disk and
// memory totals that earlier releases wrote. A share may refer to an account that isn't in the file.
func ReadAccountRows(path string) (AccountRows, error) {
	rows := AccountRows{Shares: []bus.AppShare{}}
	file, err := ReadBytes(path)
	if err != nil {
		return rows, bus.E(bus.Invalid, "%w", err)
	}
	data, err := userfile.DecodeText(path, file)
	if err != nil {
		return rows, err
	}

	for i, line := range strings.Split(string(data), "\n") {
		assignments, err := splitAssignments(line)
		if err != nil {
			// Don't include err, which quotes the line: the user may have passed their old nats-server configuration,
			// with its passwords.
			return rows, bus.E(bus.Invalid, `%s:%d: expected a row such as ACCOUNT_1="shop disk=1GB"`, path, i+1).
				WithHint("pass the accounts.env that unibusctl migrate plan wrote to its --out directory")
		}
		for _, a := range assignments {
			if err := rows.add(a); err != nil {
				return rows, bus.E(bus.Invalid, "%s:%d: %w", path, i+1, err)
			}
		}
	}

	if len(rows.Accounts)+len(rows.Shares) == 0 {
		return rows, bus.E(bus.Invalid, "file %s has no ACCOUNT or SHARE row", path)
	}
	return rows, nil
}

// add parses an ACCOUNT_ or SHARE_ assignment and appends the result to r. After an error, r must not be used.
func (r *AccountRows) add(a assignment) error {
	switch {
	case len(r.Accounts)+len(r.Shares) == MaxAccounts+shareset.MaxShares:
		return fmt.Errorf("a cluster can have at most %d accounts and %d shares", MaxAccounts, shareset.MaxShares)
	case accountKeyPattern.MatchString(a.key):
		account, err := parseAccount(a.value)
		if err == nil && r.Has(account.Name) {
			return fmt.Errorf("account %s is listed twice", account.Name)
		}
		r.Accounts = append(r.Accounts, account)
		return err
	case shareKeyPattern.MatchString(a.key):
		share, err := bus.ParseShare(a.value)
		r.Shares = append(r.Shares, share)
		return err
	case a.key == AccountsDiskKey || a.key == AccountsMemoryKey:
		return nil // totals written by earlier releases are ignored
	}
	return fmt.Errorf("%s is not an ACCOUNT or SHARE row", a.key)
}
