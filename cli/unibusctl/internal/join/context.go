package join

import (
	"encoding/json"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/internal/wording"
)

// NATSContext is a context file of the stock nats CLI, with the field names of that
// program.
type NATSContext struct {
	Description string `json:"description"`
	URL         string `json:"url"`
	NKey        string `json:"nkey"`
	Token       string `json:"token,omitempty"` // together with NKey: the name of the application account to log in to
	CA          string `json:"ca"`
	InboxPrefix string `json:"inbox_prefix"`
	APIPrefix   string `json:"jetstream_api_prefix,omitempty"` // empty for the keys of operators, which need no gateway
}

// SetRoomPrefixes sets the inbox prefix and the JetStream API prefix that a client needs to connect as the user with the given key.
func (n *NATSContext) SetRoomPrefixes(key bus.UserKey) {
	n.InboxPrefix = protocol.InboxPrefix(key)
	n.APIPrefix = protocol.JetStreamPrefix(key)
}

// SetPrefixesFor sets the inbox and JetStream API prefixes that a client needs to connect as user u. They depend on
// where the user's connections go: to the rooms, or to the user's default application account. grants are the user's
// permissions in application accounts.
func (n *NATSContext) SetPrefixesFor(u bus.UserInfo, grants ...bus.GrantInfo) {
	// Without a default account, the user connects to the rooms, whose prefixes are derived from the user's key.
	if u.DefaultAccount == "" {
		n.SetRoomPrefixes(u.SignPub)
	}

	// Otherwise, the standard prefixes apply, unless the grant for the default account names a private inbox. Every
	// grant has an account, so none matches for a user of the rooms.
	for _, g := range grants {
		if g.Account == u.DefaultAccount {
			n.InboxPrefix = g.InboxPrefix()
		}
	}
}

// RotateContexts updates the nats CLI contexts after a user's key has been replaced, and returns the names of those it
// changed. It recognizes the contexts for oldKey by their inbox prefix. In each, it sets the inbox and JetStream
// prefixes for newKey, and keeps all other fields. The old key is revoked, so the contexts work again as soon as their
// key file holds the new one.
func RotateContexts(con Console, oldKey, newKey bus.UserKey) (names []string, err error) {
	dir, err := natsConfigDir(con.Getenv)
	if err != nil {
		return nil, err
	}

	dir = filepath.Join(dir, "context")
	entries, _ := os.ReadDir(dir) // without the directory there are no contexts
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		name, isContext := strings.CutSuffix(entry.Name(), ".json")
		if !isContext {
			continue
		}
		fields := readContextFields(path)
		if fields["inbox_prefix"] != protocol.InboxPrefix(oldKey) {
			continue
		}

		fields["inbox_prefix"] = protocol.InboxPrefix(newKey)
		fields["jetstream_api_prefix"] = protocol.JetStreamPrefix(newKey)
		data, err := json.MarshalIndent(fields, "", "  ")
		if err != nil {
			return names, err
		}
		if err := localfile.Replace(path, append(data, '\n'), 0o600); err != nil {
			return names, err
		}
		names = append(names, name)
	}
	return names, nil
}

// readContextFields returns all fields of the context file at path, or none if it can't be read.
func readContextFields(path string) map[string]any {
	data, err := userfile.ReadText(path)
	if err != nil {
		return nil
	}
	var fields map[string]any
	if err := json.Unmarshal(data, &fields); err != nil {
		return nil
	}
	return fields
}

// Write saves n as a context of the nats CLI, and returns the context's name and path.
//
// owner says whom the context is for, such as "alice". If name is empty, the context is named "unibus-alice", with a
// server address appended if another cluster's context has that name. It becomes the CLI's default if makeDefault is
// set, or if there is no default yet.
func (n NATSContext) Write(con Console, owner, name string, makeDefault bool) (contextName, path string, err error) {
	n.Description = "unibus: " + owner

	n.NKey, err = absoluteContextPath(con, n.NKey)
	if err != nil {
		return "", "", err
	}
	if n.CA == protocol.SystemCA {
		n.CA = "" // the nats CLI uses the system's CAs if the field is empty
	} else {
		n.CA, err = absoluteContextPath(con, n.CA)
		if err != nil {
			return "", "", err
		}
	}

	dir, err := natsConfigDir(con.Getenv)
	if err != nil {
		return "", "", err
	}
	if name == "" {
		name = "unibus-" + owner
		if existing, ok := readContext(dir, name); ok && !n.sharesServerWith(existing) {
			name = withServerSuffix(name, n.URL)
		}
	}
	if _, err := ParseContextName(name); err != nil {
		return "", "", err
	}

	data, err := json.MarshalIndent(n, "", "  ")
	if err != nil {
		return "", "", err
	}
	path = filepath.Join(dir, "context", name+".json")
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return "", "", fmt.Errorf("cannot create the directory for nats CLI contexts: %w", err)
	}
	if err := localfile.Replace(path, append(data, '\n'), 0o600); err != nil {
		return "", "", err
	}

	// context.txt names the default context.
	if makeDefault || !localfile.Exists(filepath.Join(dir, "context.txt")) {
		if err := localfile.Replace(filepath.Join(dir, "context.txt"), []byte(name), 0o600); err != nil {
			return "", "", err
		}
	}
	return name, path, nil
}

// absoluteContextPath makes the path of a key or CA file absolute, so that a context works from any directory.
func absoluteContextPath(con Console, path string) (string, error) {
	if con.IsStdin(path) {
		return "", clierr.Usagef("a nats context stores file names, so its key and CA can't be read from stdin (-)")
	}
	return filepath.Abs(path)
}

// ForAccount returns a copy of n's connection settings that logs in to the account of grant, and the label to pass to
// Write. The label is chosen so that it doesn't replace another user's context, or one that `unibusctl user context`
// writes.
func (n NATSContext) ForAccount(con Console, user bus.Handle, grant bus.GrantInfo) (_ NATSContext, label string) {
	// With an nkey, the token field names the account to log in to.
	n = NATSContext{URL: n.URL, CA: n.CA, NKey: n.NKey, Token: grant.Account.NATSAccount(), InboxPrefix: grant.InboxPrefix()}

	label = string(grant.Account)
	if label == string(user) || label == "ops" || label == "sys" { // `user context` uses these labels
		label += "-account"
	}
	if n.wouldChangeUser(con, label) {
		label += "-" + string(user)
	}
	return n, label
}

// wouldChangeUser reports whether saving n as the nats CLI context unibus-<label> would replace another user's context:
// one for the same cluster, but with a different key file. It returns false if it can't tell.
func (n NATSContext) wouldChangeUser(con Console, label string) bool {
	dir, err := natsConfigDir(con.Getenv)
	if err != nil {
		return false
	}

	existing, ok := readContext(dir, "unibus-"+label)
	if !ok || !n.sharesServerWith(existing) {
		return false
	}

	keyPath, err := filepath.Abs(n.NKey)
	return err == nil && existing.NKey != keyPath
}

// readContext reads a context from the configuration directory of the nats CLI. ok is false if it is missing or unreadable.
func readContext(dir, name string) (n NATSContext, ok bool) {
	data, err := userfile.ReadText(filepath.Join(dir, "context", name+".json"))
	if err != nil {
		return n, false
	}
	err = json.Unmarshal(data, &n)
	return n, err == nil
}

// sharesServerWith reports whether two contexts have a server in common, and so belong to the same cluster.
func (n NATSContext) sharesServerWith(other NATSContext) bool {
	ours := strings.Split(n.URL, ",")
	return slices.ContainsFunc(strings.Split(other.URL, ","), func(server string) bool { return slices.Contains(ours, server) })
}

// withServerSuffix returns name with the first server address in urls appended. It distinguishes names that two clusters would
// otherwise share.
func withServerSuffix(name, urls string) string {
	server, _, _ := strings.Cut(urls, ",")
	return name + "-" + strings.Trim(nonAlphanumericPattern.ReplaceAllString(strings.TrimPrefix(server, "tls://"), "-"), "-")
}

var nonAlphanumericPattern = regexp.MustCompile(`[^A-Za-z0-9]+`)

// ParseContextName returns s if it is a valid name for a nats CLI context, and a usage error otherwise.
func ParseContextName(s string) (string, error) {
	if !contextNamePattern.MatchString(s) {
		return "", clierr.Usagef("invalid context name %s: use only letters, digits, underscores and dashes", wording.Quote(s))
	}
	return s, nil
}

var contextNamePattern = regexp.MustCompile(`^[A-Za-z0-9_-]{1,64}$`)

// natsConfigDir returns the nats CLI's configuration directory: $XDG_CONFIG_HOME/nats, or else .config/nats in the home
// directory that the password database names.
func natsConfigDir(getenv func(string) string) (string, error) {
	if configHome := getenv("XDG_CONFIG_HOME"); configHome != "" {
		return filepath.Join(configHome, "nats"), nil
	}
	me, err := user.Current()
	if err != nil {
		return "", fmt.Errorf("cannot find the home directory: %w", err)
	}
	return filepath.Join(me.HomeDir, ".config", "nats"), nil
}

// ContextDir returns the directory with the contexts of the nats CLI.
func ContextDir(getenv func(string) string) (string, error) {
	dir, err := natsConfigDir(getenv)
	return filepath.Join(dir, "context"), err
}
