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
	"unibus.internal/cli/unibusctl/internal/access"
)

// planInstallation makes the section of the access file with which apply tells this installation from others, and finds the users
// who have left it. The ID is random, because two installations can differ in nothing but their passwords.
func (p *planner) planInstallation() error {
	sources, err := p.sources()
	if err != nil {
		return err
	}
	earlier, err := readEarlierPlan(p.opts.Dir)
	if err != nil {
		return err
	}
	keys := p.oldKeys()
	id, isContinued := findInstallation(earlier, sources)
	if isContinued {
		keys = append(keys, earlier.Installations[id].LeftOut...)
		keys = append(keys, p.explainDepartures(earlier, id)...)
	} else {
		id = strings.ToLower(rand.Text())
		p.explainReplacedPlan(earlier)
	}
	installation := access.Installation{Sources: sources, LeftOut: p.withoutKeptKeys(keys)}
	for _, a := range p.Accounts {
		installation.Accounts = append(installation.Accounts, a.Name)
	}
	p.installations = map[string]access.Installation{id: installation}
	return nil
}

// sources returns by what a later plan recognizes the installation: the keys of its accounts, or else the path of its configuration.
// That path is relative to the plan, so that it holds in another checkout.
func (p *planner) sources() (sources []string, err error) {
	if p.old.ConfPath == "" {
		for _, a := range p.Accounts {
			sources = append(sources, a.old.ID)
		}
		return sources, nil
	}
	dir, dirErr := filepath.Abs(p.opts.Dir)
	conf, confErr := filepath.Abs(p.old.ConfPath)
	if err := errors.Join(dirErr, confErr); err != nil {
		return nil, bus.E(bus.Invalid, "%w", err)
	}
	if relative, err := filepath.Rel(dir, conf); err == nil { // there is none to another drive
		conf = relative
	}
	return []string{filepath.ToSlash(conf)}, nil
}

// readEarlierPlan returns the access file in dir, or an empty one if there is none.
func readEarlierPlan(dir string) (f access.File, err error) {
	if dir == "" {
		return f, nil
	}
	path := filepath.Join(dir, AccessFile)
	text, err := bus.ReadText(path)
	if err == nil {
		f, err = access.Parse(bytes.NewReader(text))
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return f, bus.E(bus.Invalid, "cannot read which users the earlier plan gave access to: %s: %w", path, err).
			WithHint("correct that file, or choose a new directory for --out")
	}
	return f, nil
}

func findInstallation(f access.File, sources []string) (id string, ok bool) {
	for _, id := range slices.Sorted(maps.Keys(f.Installations)) {
		if slices.ContainsFunc(f.Installations[id].Sources, func(s string) bool { return slices.Contains(sources, s) }) {
			return id, true
		}
	}
	return "", false
}

// oldKeys returns the keys of users that the old files name, also in a revocation.
func (p *planner) oldKeys() []string {
	keys := slices.Collect(maps.Keys(p.old.RevokedKeys))
	for _, a := range p.Accounts {
		for _, u := range a.old.Users {
			keys = append(keys, u.NKey)
		}
	}
	return keys
}

// withoutKeptKeys returns the valid keys among these that no program keeps, sorted.
func (p *planner) withoutKeptKeys(keys []string) []string {
	left := map[string]bool{}
	for _, text := range keys {
		if key, err := bus.ParseUserKey(text); err == nil {
			left[key.NKey()] = true
		}
	}
	for _, program := range p.Programs {
		delete(left, program.NKey)
	}
	return slices.Sorted(maps.Keys(left))
}

// explainDepartures names the machines of the earlier plan that this one lacks. It returns the keys of all machines of that plan.
func (p *planner) explainDepartures(earlier access.File, id string) (keys []string) {
	gone := map[string]bool{}
	for _, account := range earlier.Installations[id].Accounts {
		for h := range earlier.Accounts[account].Users {
			if u := earlier.Users[h]; u.Machine != nil && *u.Machine {
				keys = append(keys, u.Key)
				gone[string(h)] = true
			}
		}
	}
	for _, program := range p.Programs {
		delete(gone, string(program.Handle))
	}
	if len(gone) > 0 {
		p.add(Finding{
			Kind: Note, Who: slices.Sorted(maps.Keys(gone)),
			What:    "The earlier plan has programs that this one lacks. If it has added them, apply suspends them.",
			Instead: "To end one for good: unibusctl user revoke USER",
		})
	}
	return keys
}

// explainReplacedPlan says that nothing ends the access of the users in an earlier file that the plan does not continue.
func (p *planner) explainReplacedPlan(earlier access.File) {
	if len(earlier.Users) == 0 {
		return
	}
	p.add(Finding{
		Kind: Note, At: []string{filepath.Join(p.opts.Dir, AccessFile)},
		What:    "The earlier plan does not name these sources, and so counts as that of another installation. Its programs keep their access.",
		Instead: "To end that of one: unibusctl user suspend USER",
	})
}
