package client

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/safefile"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/userfile"
)

// Profile holds a user's connection settings: the addresses of the cluster, its CA and the user's key. It is stored as
// profile.json in a directory of its own. Paths may be relative in that file, but are always absolute in a Profile.
// unibusctl join creates a profile, and OpenProfile and Environment read it.
type Profile struct {
	Name string `json:"-"` // name of the directory
	Dir  string `json:"-"`

	APIURLs  []string `json:"api_urls"`
	NATSURLs []string `json:"nats_urls"`
	CA       string   `json:"ca"`                 // file with the CA of the servers, or protocol.SystemCA
	Identity string   `json:"identity"`           // file with the seed, one line SU...
	Trust    string   `json:"trust,omitempty"`    // file for FileTrust; empty: next to the identity
	OpsSeed  string   `json:"ops_seed,omitempty"` // seed file of a cluster operator, for unibusctl --direct
	Invite   string   `json:"invite,omitempty"`   // id of the invite that created the profile

	// Nodes maps each node's name to the addresses that it has announced. When these change, APIURLs and NATSURLs are
	// updated too, unless FixedAddresses is set. See Config.Profile.
	Nodes          map[string]NodeAddresses `json:"nodes,omitempty"`
	FixedAddresses bool                     `json:"fixed_addresses,omitempty"`
}

const (
	profileFile         = "profile.json"
	selectedProfileFile = ".selected" // holds the name of the selected profile; no profile name begins with a dot
)

var profileNamePattern = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]{0,99}$`)

// ProfilesDir returns the directory that contains the profiles:
// $XDG_CONFIG_HOME/unibus, or else ~/.config/unibus. It is empty if neither
// XDG_CONFIG_HOME nor HOME is set.
func ProfilesDir(getenv func(string) string) string {
	if dir := getenv("XDG_CONFIG_HOME"); filepath.IsAbs(dir) {
		return filepath.Join(dir, "unibus")
	}
	if home := getenv("HOME"); home != "" {
		return filepath.Join(home, ".config", "unibus")
	}
	return ""
}

// ProfileDir returns the directory of the named profile. The directory need not exist. A name that contains a slash is
// treated as the directory's path. ProfileDir returns a bus.Invalid error if the name is not allowed, or if ProfilesDir
// is empty.
func ProfileDir(getenv func(string) string, name string) (string, error) {
	if strings.ContainsRune(name, '/') {
		return filepath.Abs(name)
	}

	dir := ProfilesDir(getenv)
	switch {
	case !profileNamePattern.MatchString(name):
		return "", bus.E(bus.Invalid, "invalid profile name %q: use a-z A-Z 0-9 _ - .", name)
	case dir == "":
		return "", bus.E(bus.Invalid, "cannot find the directory of profiles: neither HOME nor XDG_CONFIG_HOME is set")
	}
	return filepath.Join(dir, name), nil
}

// OpenProfile reads the named profile. An empty name defaults to $UNIBUS_PROFILE, and then to the selected profile. If
// neither is set, OpenProfile returns an empty Profile. It returns a bus.NotFound error if the profile does not exist,
// and a bus.Invalid error if it cannot be read.
func OpenProfile(getenv func(string) string, name string) (Profile, error) {
	name = cmp.Or(name, getenv("UNIBUS_PROFILE"))
	if name == "" {
		name = SelectedProfile(getenv)
	}
	if name == "" {
		return Profile{}, nil
	}

	dir, err := ProfileDir(getenv, name)
	if err != nil {
		return Profile{}, err
	}
	return readProfile(dir)
}

// SelectedProfile returns the name of the selected profile, or "" if none is selected
// or if it has been removed. SelectProfile selects one.
func SelectedProfile(getenv func(string) string) string {
	dir := ProfilesDir(getenv)
	if dir == "" {
		return ""
	}

	data, err := userfile.ReadText(filepath.Join(dir, selectedProfileFile))
	if err != nil {
		return ""
	}

	name := strings.TrimSpace(string(data))
	if _, err := os.Stat(filepath.Join(dir, name, profileFile)); errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	return name
}

// readProfile reads the profile in dir, and makes the file paths in it absolute. It returns a bus.NotFound error if
// there is no profile, and a bus.Invalid error if it cannot be read.
func readProfile(dir string) (Profile, error) {
	p := Profile{Name: filepath.Base(dir), Dir: dir}
	data, err := userfile.ReadText(filepath.Join(dir, profileFile))
	if errors.Is(err, fs.ErrNotExist) {
		return Profile{}, bus.E(bus.NotFound, "there is no profile %s: %w", p.Name, err).WithHint("unibusctl profile list")
	}
	if err != nil {
		return Profile{}, p.unreadableError(err)
	}
	if err := json.Unmarshal(data, &p); err != nil {
		return Profile{}, p.unreadableError(err)
	}
	if err := checkMisspelledKeys(data); err != nil {
		return Profile{}, p.unreadableError(err)
	}

	for _, file := range p.files() {
		isSystemCA := file == &p.CA && p.CA == protocol.SystemCA // a keyword, and not a path
		if *file != "" && !filepath.IsAbs(*file) && !isSystemCA {
			*file = filepath.Join(dir, *file)
		}
	}
	return p, nil
}

func (p Profile) unreadableError(cause error) error {
	return bus.E(bus.Invalid, "profile %s cannot be read: %w", p.Name, cause).
		WithHint("unibusctl profile use NAME, or --profile NAME")
}

// checkMisspelledKeys rejects a profile in which one of the four required JSON keys is misspelled. Without that key, an
// application could connect to another cluster. Other unknown keys are allowed, because later releases may add them.
func checkMisspelledKeys(data []byte) error {
	var keys map[string]json.RawMessage
	if err := json.Unmarshal(data, &keys); err != nil {
		return err
	}

	normalize := func(key string) string {
		return strings.NewReplacer("_", "", "-", "", " ", "").Replace(strings.ToLower(key))
	}
	present := map[string]bool{}
	for key := range keys {
		present[strings.ToLower(key)] = true // package json ignores the case
	}

	// A key counts as misspelled if it is unknown and resembles a required key that is missing.
	for _, required := range []string{"api_urls", "nats_urls", "identity", "ca"} {
		for key := range keys {
			isSimilar := strings.Contains(normalize(key), normalize(required)) ||
				strings.Contains(normalize(required), normalize(key))
			if !present[required] && !profileKeys[strings.ToLower(key)] && isSimilar {
				return fmt.Errorf("it has %q in place of %q", key, required)
			}
		}
	}
	return nil
}

// profileKeys are the JSON keys of a profile.
var profileKeys = map[string]bool{
	"api_urls": true, "nats_urls": true, "ca": true, "identity": true, "trust": true,
	"ops_seed": true, "invite": true, "nodes": true, "fixed_addresses": true,
}

// files returns pointers to the fields of p that contain file paths.
func (p *Profile) files() []*string { return []*string{&p.CA, &p.Identity, &p.Trust, &p.OpsSeed} }

// SignIn returns the path of the file that stores the profile's single sign-on refresh token. The file need not exist.
// For an empty Profile, SignIn returns "".
func (p Profile) SignIn() string {
	if p.Dir == "" {
		return ""
	}
	return filepath.Join(p.Dir, SignInFile)
}

// Profiles returns all profiles in ProfilesDir, sorted by name. It omits those that cannot be read.
func Profiles(getenv func(string) string) ([]Profile, error) {
	dir := ProfilesDir(getenv)
	if dir == "" {
		return nil, nil
	}

	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, bus.E(bus.Invalid, "the profiles cannot be read: %w", err)
	}

	var all []Profile
	for _, e := range entries {
		if p, err := readProfile(filepath.Join(dir, e.Name())); err == nil {
			all = append(all, p)
		}
	}
	return all, nil
}

// Save writes the profile into p.Dir, and creates that directory if needed. Paths of
// files inside it become relative, so that the directory can be moved.
func (p Profile) Save() error {
	stored := p
	for _, file := range stored.files() {
		if rel, err := filepath.Rel(p.Dir, *file); err == nil && filepath.IsLocal(rel) {
			*file = rel
			if rel == protocol.SystemCA {
				*file = "./" + rel // otherwise the file's name would be read as the keyword for the system's CAs
			}
		}
	}

	if err := os.MkdirAll(p.Dir, 0o700); err != nil {
		return bus.E(bus.Invalid, "profile %s cannot be written: %w", p.Name, err)
	}
	if err := safefile.ReplaceJSON(filepath.Join(p.Dir, profileFile), stored); err != nil {
		return bus.E(bus.Invalid, "profile %s cannot be written: %w", p.Name, err)
	}
	return nil
}

// SelectProfile makes the named profile the default for calls and commands that specify none. It returns a bus.Invalid
// error if name is a directory path, which only UNIBUS_PROFILE can select.
func SelectProfile(getenv func(string) string, name string) error {
	dir, err := ProfileDir(getenv, name)
	if err != nil {
		return err
	}
	if strings.ContainsRune(name, '/') {
		return bus.E(bus.Invalid, "can't select %s as the default profile: specify a profile name rather than a directory", name).
			WithHint("export UNIBUS_PROFILE=%s", dir)
	}
	if _, err := readProfile(dir); err != nil { // the profile must exist and be valid
		return err
	}

	if err := safefile.Replace(filepath.Join(filepath.Dir(dir), selectedProfileFile), []byte(name)); err != nil {
		return bus.E(bus.Invalid, "profile %s cannot be selected: %w", name, err)
	}
	return nil
}
