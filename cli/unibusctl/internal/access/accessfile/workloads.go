package accessfile

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
)

// Issuer is the entry of a platform whose tokens workload logins accept.
type Issuer struct {
	URL string `yaml:"url" json:"url"`
	CA  Text   `yaml:"ca,omitempty" json:"ca,omitempty"` // PEM

	// Keys is the text of a JSON Web Key Set, or the name of its file, which ParseNamed replaces with the text. If it is
	// empty, the nodes fetch the keys.
	Keys Text `yaml:"keys,omitempty" json:"keys,omitempty"`
}

// Settings returns the entry in the form that the API takes.
func (i Issuer) Settings() bus.IssuerSettings {
	return bus.IssuerSettings{URL: i.URL, CA: string(i.CA), Keys: string(i.Keys)}
}

// WorkloadLogin is the entry of one workload login of a machine.
type WorkloadLogin struct {
	Issuer     bus.IssuerName    `yaml:"issuer" json:"issuer"`
	Account    bus.AppAccount    `yaml:"account" json:"account"`
	Claims     map[string]string `yaml:"claims" json:"claims"`
	MaxSession string            `yaml:"max_session,omitempty" json:"max_session,omitempty"` // a duration; empty: as for any connection
}

// Rule validates the entry, and converts it to the rule that the cluster stores.
func (w WorkloadLogin) Rule() (r bus.WorkloadRule, err error) {
	r = bus.WorkloadRule{Issuer: w.Issuer, Account: w.Account}
	for _, name := range slices.Sorted(maps.Keys(w.Claims)) {
		r.Claims = append(r.Claims, bus.Claim{Name: name, Value: w.Claims[name]})
	}
	if w.MaxSession != "" {
		r.MaxSessionSeconds, err = parseSeconds(w.MaxSession)
		if err != nil {
			return r, err
		}
	}
	return r, r.Validate()
}

// MentionsWorkloads reports whether f has issuers or workload logins, which need Version3.
func (f File) MentionsWorkloads() bool {
	hasLogins := func(u User) bool { return u.WorkloadLogins != nil }
	return f.Issuers != nil || hasValue(f.Users, hasLogins)
}

// readKeyFiles replaces each issuer's keys setting that is a file name with the text of that file. A relative name is
// resolved against dir.
func (f File) readKeyFiles(dir string) error {
	bytesLeft := MaxKeyFileBytes
	for _, name := range slices.Sorted(maps.Keys(f.Issuers)) {
		entry := f.Issuers[name]
		path := strings.TrimSpace(string(entry.Keys))
		if entry.Keys == "" || strings.HasPrefix(path, "{") {
			continue // no keys, or inline JSON
		}
		if !filepath.IsAbs(path) {
			path = filepath.Join(dir, path)
		}

		text, err := readKeyFile(path, &bytesLeft)
		if err != nil {
			return bus.E(bus.Invalid, "%s%sthe keys of issuer %.32s: %w", NothingChanged,
				f.source.locate([]any{"issuers", name, "keys"}), name, err)
		}
		entry.Keys = Text(text)
		f.Issuers[name] = entry
	}
	return nil
}

// readKeyFile returns the issuer's public keys from the file at path, in normalized form. It returns an error unless
// the file is a valid key set. An empty file must not pass, because an issuer without keys tells the nodes to fetch
// them. It subtracts the file's size from bytesLeft.
func readKeyFile(path string, bytesLeft *int) (string, error) {
	text, err := userfile.ReadText(path)
	if err != nil {
		return "", err
	}
	*bytesLeft -= len(text)
	if *bytesLeft < 0 {
		return "", fmt.Errorf("the key files of an access file are limited to %d MiB in total", MaxKeyFileBytes>>20)
	}

	keys, err := bus.ParseIssuerKeys(text)
	return bus.FormatIssuerKeys(keys), err
}
