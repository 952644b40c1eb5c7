package inventory

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/bytesize"
	"unibus.internal/internal/account/applimit"
	"unibus.internal/internal/wording"
)

// Account is an application account of the inventory:
//
//	ACCOUNT_1="shop disk=3GB memory=128MB streams=20 consumers=250 connections=500"
type Account struct {
	Name         bus.AppAccount
	Limits       bus.AppAccountLimits
	AllowsLeaves bool
	Installation string // the ID of the NATS installation that the account was migrated from, or ""
	Line         int    // line of the account's row, for error messages

	AcceptsSingleReplicas bool // doctor and the alerts don't report its streams with one replica
}

// The inventory's keys for the disk space and memory that each node reserves for all application accounts together. The
// servers' own limits are derived from these totals, which are computed unless the file sets them. See also
// nodeconf.KeepSpace.
const (
	AccountsDiskKey   = "ACCOUNTS_DISK_GB"
	AccountsMemoryKey = "ACCOUNTS_MEMORY_MB"
)

const (
	defaultAccountsMemoryMB = 128
	// maxAccountNumber bounds counts, and sizes in their unit. It keeps every sum far from an overflow, and a number of connections
	// within nats-server's 32 bits.
	maxAccountNumber = applimit.MaxCount
	// MaxAccounts limits the number of accounts, because the services often read the whole list from each server.
	MaxAccounts = 100
)

var accountKeyPattern = regexp.MustCompile(`^ACCOUNT_([1-9][0-9]{0,8})$`)

// Account finds an application account by name.
func (inv *Inventory) Account(name bus.AppAccount) (Account, bool) {
	i := slices.IndexFunc(inv.Accounts, func(a Account) bool { return a.Name == name })
	if i < 0 {
		return Account{}, false
	}
	return inv.Accounts[i], true
}

// AccountsSpace returns the disk space and memory that each node must reserve for the accounts. It adds up their full
// limits, because streams with one replica could all be placed on the same node. The disk space is rounded up to whole
// GiB.
func AccountsSpace(accounts []Account) (diskGB, memoryMB int) {
	var disk, memory int64
	for _, a := range accounts {
		disk += a.Limits.Disk
		memory += a.Limits.Memory
	}
	return int((disk + 1<<30 - 1) >> 30), int(memory >> 20)
}

// switches returns the account's settings that are either on or off, by key.
func (a *Account) switches() map[string]*bool {
	return map[string]*bool{LeavesKey: &a.AllowsLeaves, SingleReplicasKey: &a.AcceptsSingleReplicas}
}

// SwitchKeys returns the keys of the account settings that are either on or off, in the order of an account's row.
func SwitchKeys() []string { return slices.Sorted(maps.Keys(new(Account).switches())) }

// Set parses value and stores it in the account setting named key. key is either a limit, such as "disk", or one of
// [SwitchKeys]. The value "0" removes an optional limit.
func (a *Account) Set(key, value string) error {
	if isOn, isSwitch := a.switches()[key]; isSwitch {
		if value != "on" && value != "off" {
			return fmt.Errorf("%s must be on or off, not %q", key, value)
		}
		*isOn = value == "on"
		return nil
	}

	limit, ok := applimit.ByKey(key)
	if !ok {
		return fmt.Errorf("unknown key %q: expected %s", key, wording.JoinWithOr(append(applimit.Keys(), SwitchKeys()...)))
	}
	if limit.IsOptional() && value == "0" {
		limit.Set(&a.Limits, 0)
		return nil
	}

	parse := parseAccountCount
	if limit.IsSize() {
		parse = parseAccountSize
	}
	n, err := parse(key, value)
	if err != nil {
		return err
	}
	limit.Set(&a.Limits, n)
	return nil
}

func parseAccountCount(key, value string) (int64, error) {
	n, err := strconv.ParseInt(value, 10, 64)
	if err != nil || n < 1 || n > maxAccountNumber { // to nats-server, 0 streams or consumers means any number
		return 0, fmt.Errorf("%s must be a number from 1 to %d, not %q", key, maxAccountNumber, value)
	}
	return n, nil
}

// parseAccountSize parses a size limit such as "3GB" into bytes. The size must be a positive, whole number of MB. key
// is used in error messages.
func parseAccountSize(key, value string) (int64, error) {
	n, err := bytesize.Parse(value, maxAccountNumber<<30)
	switch {
	case errors.Is(err, bytesize.ErrSyntax), n%(1<<20) != 0:
		return 0, fmt.Errorf("%s must be a size such as 500MB or 3GB, in whole MB, not %q", key, value)
	case err != nil, n == 0:
		return 0, fmt.Errorf("%s must be from 1MB to %dGB, not %q", key, maxAccountNumber, value)
	case n > maxAccountNumber<<20 && n%(1<<30) != 0: // written in MB, it would exceed the number that earlier releases can parse
		return 0, fmt.Errorf("%s: a size above %dMB must be a whole number of GB, not %q", key, maxAccountNumber, value)
	}
	return n, nil
}

// Row formats the account's name and the settings that the servers get, as in an ACCOUNT_<number> line.
func (a Account) Row() string {
	words := []string{string(a.Name)}
	for _, limit := range applimit.Of(a.Limits) {
		words = append(words, limit.Key+"="+limit.Format(limit.Get(a.Limits)))
	}
	for _, key := range SwitchKeys() {
		if *a.switches()[key] {
			words = append(words, key+"=on")
		}
	}
	return strings.Join(words, " ")
}

// installationKey is the key of [Account.Installation] in an account's row.
const installationKey = "installation"

// fileRow formats the whole value of the account's line in the inventory file.
func (a Account) fileRow() string {
	if a.Installation == "" {
		return a.Row()
	}
	return a.Row() + " " + installationKey + "=" + a.Installation
}

// parseAccount parses the value of an ACCOUNT_<number> line, "name key=value ...". Omitted limits get their defaults.
func parseAccount(row string) (Account, error) {
	a := Account{Limits: applimit.Defaults()}
	words := strings.Fields(row)
	if len(words) == 0 {
		return a, errors.New(`the row is empty; expected "NAME disk=1GB"`)
	}

	var err error
	if a.Name, err = bus.ParseAppAccount(words[0]); err != nil {
		return a, err
	}

	seenKeys := map[string]bool{}
	for _, word := range words[1:] {
		key, value, ok := strings.Cut(word, "=")
		if !ok {
			return a, fmt.Errorf("%s: expected key=value, found %q", a.Name, word)
		}
		if seenKeys[key] {
			return a, fmt.Errorf("%s: %s is given twice", a.Name, key)
		}
		seenKeys[key] = true
		if key == installationKey {
			a.Installation = value
			continue
		}
		if err := a.Set(key, value); err != nil {
			return a, fmt.Errorf("%s: %w", a.Name, err)
		}
	}
	return a, nil
}

// finishAccounts parses the collected ACCOUNT_ lines into p.inv.Accounts. It computes the disk space and memory that
// each node reserves for the accounts or, if the file sets those totals, checks that they are large enough.
func (p *inventoryParser) finishAccounts() error {
	for _, number := range slices.Sorted(maps.Keys(p.accountRows)) {
		row := p.accountRows[number]
		if len(p.inv.Accounts) == MaxAccounts {
			return p.errorf(row.line, "there are %d accounts, but the limit is %d", len(p.accountRows), MaxAccounts)
		}
		a, err := parseAccount(row.value)
		if err != nil {
			return p.errorf(row.line, "%w", err)
		}
		if duplicate, ok := p.inv.Account(a.Name); ok {
			return p.errorf(row.line, "account %s is already listed on line %d", a.Name, duplicate.Line)
		}
		a.Line = row.line
		p.inv.Accounts = append(p.inv.Accounts, a)
	}
	// Sort, so that the order of the lines doesn't affect the generated configuration.
	slices.SortFunc(p.inv.Accounts, func(a, b Account) int { return cmp.Compare(a.Name, b.Name) })

	// Use the computed totals, unless the file has a line that sets them.
	diskGB, memoryMB := AccountsSpace(p.inv.Accounts)
	p.inv.SetsAccountsDisk = p.lineOfKey[AccountsDiskKey] > 0
	if !p.inv.SetsAccountsDisk {
		p.inv.AccountsDiskGB = diskGB
	}
	p.inv.SetsAccountsMemory = p.lineOfKey[AccountsMemoryKey] > 0
	if !p.inv.SetsAccountsMemory {
		p.inv.AccountsMemoryMB = max(memoryMB, defaultAccountsMemoryMB)
	}

	switch {
	case diskGB > p.inv.AccountsDiskGB:
		return p.errorf(p.lineOfKey[AccountsDiskKey],
			"the accounts can store up to %d GB on one node, in addition to STORAGE_GB: set %s=%[1]d or more, "+
				"or delete the setting to have it computed",
			diskGB, AccountsDiskKey)
	case memoryMB > p.inv.AccountsMemoryMB:
		return p.errorf(p.lineOfKey[AccountsMemoryKey],
			"the accounts' memory streams can use %d MB on one node: set %s=%[1]d or more, or delete the setting to have it computed",
			memoryMB, AccountsMemoryKey)
	}
	return nil
}

// AccountNames returns the names of the inventory's application accounts.
func (inv *Inventory) AccountNames() (names []bus.AppAccount) {
	for _, a := range inv.Accounts {
		names = append(names, a.Name)
	}
	return names
}
