package plan

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
)

// planInstallation builds the access file's record of the old NATS installation that is being migrated. "unibusctl
// apply" uses the record to tell installations apart, and to find users who have been removed from one. If the output
// directory has an earlier plan for the same installation, its ID is kept.
func (p *planner) planInstallation() error {
	// The sources (account keys, or the configuration file's path) identify the installation from one plan to the next.
	sources, err := p.sources()
	if err != nil {
		return err
	}
	earlier, err := readEarlierPlan(p.opts.Dir)
	if err != nil {
		return err
	}

	// Collect the keys of all users that this installation is known to have had. Those that no longer migrate are
	// recorded as left out, because an earlier plan may have given them access.
	knownKeys := p.oldUserKeys()
	id, isSameInstallation := findInstallation(earlier, sources)
	if isSameInstallation {
		knownKeys = append(knownKeys, earlier.Installations[id].LeftOut...)
		knownKeys = append(knownKeys, p.reportRemovedUsers(earlier, id)...)
	} else {
		// The ID is random, because two installations may differ in nothing but their passwords.
		id = strings.ToLower(rand.Text())
		p.reportReplacedPlan(earlier)
	}

	installation := accessfile.Installation{Sources: sources, LeftOut: p.leftOutKeys(knownKeys)}
	for _, a := range p.Accounts {
		installation.Accounts = append(installation.Accounts, a.Name)
	}
	for _, name := range p.opts.Merges {
		if !slices.Contains(installation.Accounts, name) {
			return clierr.Usagef("--merge %s names no account of this plan: use the account's name in unibus", name)
		}
	}
	installation.Merge = slices.Compact(slices.Sorted(slices.Values(p.opts.Merges)))
	p.installations = map[string]accessfile.Installation{id: installation}
	return nil
}

// sources returns the values by which a later plan recognizes the same installation: the account keys in operator mode,
// and otherwise the path of the configuration file.
func (p *planner) sources() (installationSources []string, err error) {
	if p.old.ConfPath == "" { // operator mode
		for _, a := range p.Accounts {
			installationSources = append(installationSources, a.old.ID)
		}
		return installationSources, nil
	}

	// Make the path relative to the plan's directory, so that it stays valid in another checkout.
	dir, dirErr := filepath.Abs(p.opts.Dir)
	conf, confErr := filepath.Abs(p.old.ConfPath)
	if err := errors.Join(dirErr, confErr); err != nil {
		return nil, bus.E(bus.Invalid, "%w", err)
	}
	if relative, err := filepath.Rel(dir, conf); err == nil { // fails if the file is on another drive
		conf = relative
	}
	return []string{filepath.ToSlash(conf)}, nil
}

// readEarlierPlan returns the access file that an earlier plan wrote to dir, or an empty one if there is none.
func readEarlierPlan(dir string) (f accessfile.File, err error) {
	if dir == "" {
		return f, nil
	}

	path := filepath.Join(dir, AccessFile)
	text, err := userfile.ReadText(path)
	if err == nil {
		f, err = accessfile.Parse(bytes.NewReader(text))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return f, bus.E(bus.Invalid, "cannot read which users the earlier plan gave access to: %s: %w", path, err).
			WithHint("correct that file, or choose a new directory for --out")
	}
	return f, nil
}

// findInstallation returns the ID of the installation in f that has any of these sources.
func findInstallation(f accessfile.File, sources []string) (id string, ok bool) {
	for _, id := range slices.Sorted(maps.Keys(f.Installations)) {
		if slices.ContainsFunc(f.Installations[id].Sources, func(s string) bool { return slices.Contains(sources, s) }) {
			return id, true
		}
	}
	return "", false
}

// oldUserKeys returns the public keys of all users in the old files, including those that appear only in a revocation.
func (p *planner) oldUserKeys() []string {
	keys := slices.Collect(maps.Keys(p.old.RevokedKeys))
	for _, a := range p.Accounts {
		for _, u := range a.old.Users {
			keys = append(keys, u.NKey)
		}
	}
	return keys
}

// leftOutKeys returns, in sorted order, the valid user keys in keys that no migrated application will continue to use.
func (p *planner) leftOutKeys(keys []string) []string {
	leftOut := map[string]bool{}
	for _, text := range keys {
		if key, err := bus.ParseUserKey(text); err == nil {
			leftOut[key.NKey()] = true
		}
	}

	for _, program := range p.Programs {
		delete(leftOut, program.NKey)
	}
	return slices.Sorted(maps.Keys(leftOut))
}

// reportRemovedUsers adds a finding for the machine users that the earlier plan had for installation id, and that this
// plan doesn't have. It returns the keys of all the earlier plan's machine users, removed or not.
func (p *planner) reportRemovedUsers(earlier accessfile.File, id string) (keys []string) {
	removed := map[string]bool{}
	for _, account := range earlier.Installations[id].Accounts {
		for username := range earlier.Accounts[account].Users {
			if u := earlier.Users[username]; u.Machine != nil && *u.Machine {
				keys = append(keys, u.Key)
				removed[string(username)] = true
			}
		}
	}

	for _, program := range p.Programs {
		delete(removed, string(program.Handle))
	}
	if len(removed) > 0 {
		p.addFinding(Finding{
			Kind: Note, Who: slices.Sorted(maps.Keys(removed)),
			What:    "The earlier plan has programs that this one lacks. If it has added them, apply suspends them.",
			Instead: "To end one for good: unibusctl user revoke USER",
		})
	}
	return keys
}

// reportReplacedPlan is called when the output directory's earlier plan isn't for this installation. It adds a finding
// to warn that the earlier plan's users keep their access.
func (p *planner) reportReplacedPlan(earlier accessfile.File) {
	if len(earlier.Users) == 0 {
		return
	}
	p.addFinding(Finding{
		Kind: Note, At: []string{filepath.Join(p.opts.Dir, AccessFile)},
		What:    "The earlier plan does not name these sources, and so counts as that of another installation. Its programs keep their access.",
		Instead: "To end that of one: unibusctl user suspend USER",
	})
}

// ownerOf returns the installation's ID, with which "account import" keeps other installations out of the account. It
// returns "" if the account is merged on purpose.
func (p *Plan) ownerOf(account bus.AppAccount) string {
	for id, installation := range p.installations { // there is only one
		if !slices.Contains(installation.Merge, account) {
			return id
		}
	}
	return ""
}
