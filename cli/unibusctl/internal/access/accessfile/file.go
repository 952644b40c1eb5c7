package accessfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/internal/wording"
)

// File is a parsed access file, the YAML document that declares a cluster's users, rooms and memberships. Omitting a line from
// it never grants access.
type File struct {
	// Version determines what a missing setting means: see SettingOrDefault. A file without one has version 1.
	Version int `yaml:"version,omitempty" json:"version,omitempty"`

	SSO   *SSO                `yaml:"sso,omitempty" json:"sso,omitempty"`
	Users map[bus.Handle]User `yaml:"users,omitempty" json:"users,omitempty"`
	Rooms map[bus.RoomID]Room `yaml:"rooms,omitempty" json:"rooms,omitempty"`

	Accounts map[bus.AppAccount]Account `yaml:"accounts,omitempty" json:"accounts,omitempty"` // from Version3 on
	Invites  []Invite                   `yaml:"invites,omitempty" json:"invites,omitempty"`   // from Version3 on

	Issuers map[bus.IssuerName]Issuer `yaml:"issuers,omitempty" json:"issuers,omitempty"` // from Version3 on

	// Installations are those from which migrate plan has made the file, by their IDs.
	Installations map[string]Installation `yaml:"installations,omitempty" json:"installations,omitempty"`

	Tests Tests `yaml:"tests,omitempty" json:"-"`

	source *source // nil unless ParseNamed has read the file
}

const (
	// Version2 is the version that Export writes, unless the cluster needs Version3.
	Version2 = 2
	// Version3 is the first version of the file that describes application accounts, auditors, queues and reusable invites.
	// Applying a file of an older version leaves all of these unchanged.
	Version3 = 3
)

// SettingOrDefault resolves an optional setting that version 1 of the file format did not export. stated is false if
// the setting should be left unchanged, which is what a nil value means in version 1. From version 2 on, nil means the
// default (defaultValue), so that apply notices when someone has changed the setting.
func SettingOrDefault[T any](f File, value *T, defaultValue T) (_ T, stated bool) {
	if value != nil {
		return *value, true
	}
	return defaultValue, f.Version >= 2
}

// User is one user's entry in an access file.
type User struct {
	Key     string     `yaml:"key,omitempty" json:"key,omitempty"`         // empty: the user registers one with an invite
	Role    bus.Role   `yaml:"role,omitempty" json:"role,omitempty"`       // empty: member
	Status  bus.Status `yaml:"status,omitempty" json:"status,omitempty"`   // empty: unchanged
	Expires string     `yaml:"expires,omitempty" json:"expires,omitempty"` // a time, or never; empty: unchanged
	Budget  *int       `yaml:"budget,omitempty" json:"budget,omitempty"`   // quota multiplier; if nil, see SettingOrDefault
	Machine *bool      `yaml:"machine,omitempty" json:"machine,omitempty"` // a host or application; if nil, see SettingOrDefault

	// GenerateKey gives a new machine a key that nobody holds, in place of an invite. It then logs in only with login tokens.
	GenerateKey bool `yaml:"generate_key,omitempty" json:"generate_key,omitempty"`

	// KeyDisabled disables a machine's key. In every file version, nil leaves the key as it is, because enabling it grants access.
	KeyDisabled *bool `yaml:"key_disabled,omitempty" json:"key_disabled,omitempty"`

	// DefaultAccount is the account that the user connects to when logging in with only their nkey. If it is empty, they
	// connect to the rooms. In a file older than Version3, empty means no change.
	DefaultAccount bus.AppAccount `yaml:"default_account,omitempty" json:"default_account,omitempty"`

	// ExpiresAfter is how long an invited user's access lasts after the user has joined.
	ExpiresAfter string `yaml:"expires_after,omitempty" json:"expires_after,omitempty"`

	WorkloadLogins map[string]WorkloadLogin `yaml:"workload_logins,omitempty" json:"workload_logins,omitempty"` // from Version3 on
}

// Room is one room's entry in an access file. Encrypted cannot change after the room is created. An unencrypted room
// can be made durable later, but not the reverse.
type Room struct {
	Description *Text      `yaml:"description,omitempty" json:"description,omitempty"` // nil: unchanged
	Durable     bool       `yaml:"durable,omitempty" json:"durable,omitempty"`
	Encrypted   bool       `yaml:"encrypted,omitempty" json:"encrypted,omitempty"`
	Retention   *Retention `yaml:"retention,omitempty,flow" json:"retention,omitempty"` // nil: unchanged
	// GrantTo is the room whose members' access requests are approved automatically. An empty ID means no room; for nil, see
	// SettingOrDefault.
	GrantTo *bus.RoomID `yaml:"grant_to,omitempty" json:"grant_to,omitempty"`

	// RestrictQueues sets whether the room restricts its queue groups. In every file version, nil leaves the setting
	// of an existing room unchanged, and restricts a new room.
	RestrictQueues *bool `yaml:"restrict_queues,omitempty" json:"restrict_queues,omitempty"`

	Members map[bus.Handle]Member `yaml:"members,omitempty" json:"members,omitempty"` // role of each member, in the format described at membership
	Hooks   map[bus.HookName]Hook `yaml:"hooks,omitempty" json:"hooks,omitempty"`
	Queues  map[string]Queue      `yaml:"queues,omitempty" json:"queues,omitempty"` // from Version3 on
}

// Hook is one webhook's entry in an access file. Only Expires can change after the webhook is created.
type Hook struct {
	Topic    string `yaml:"topic,omitempty" json:"topic,omitempty"`       // default topic; empty means the hook's name
	Template Text   `yaml:"template,omitempty" json:"template,omitempty"` // the template's text, not a path
	Signed   *bool  `yaml:"signed,omitempty" json:"signed,omitempty"`     // if nil, see SettingOrDefault
	Reads    bool   `yaml:"reads,omitempty" json:"reads,omitempty"`       // a read token: it reads the room and cannot post
	Expect   string `yaml:"expect,omitempty" json:"expect,omitempty"`     // a duration: a longer silence raises an alert
	Expires  string `yaml:"expires,omitempty" json:"expires,omitempty"`   // a time, or never; empty: unchanged, and never for a new one
}

// Parse parses an access file. It rejects the whole file on any error, because a skipped line could be the one that removes
// access, or could name a member whom Options.Prune would then remove.
func Parse(r io.Reader) (File, error) {
	return parse(r, &source{})
}

// parse implements Parse, and also stores the file's text in origin.
func parse(r io.Reader, origin *source) (f File, err error) {
	text, err := userfile.ReadAll(r, maxFileBytes)
	switch {
	case errors.Is(err, userfile.ErrFileTooLarge):
		return f, bus.E(bus.Invalid, "nothing was changed: the file is larger than %d MiB", maxFileBytes>>20).WithHint(splitFileHint)
	case err != nil:
		return f, bus.E(bus.Invalid, "nothing was changed: cannot read the whole file: %w", err)
	}

	if text, err = userfile.DecodeText("the file", text); err != nil {
		return f, bus.E(bus.Invalid, "nothing was changed: %w", err)
	}

	origin.text = text
	root := new(yaml.Node)
	if err := parseTree(text, root); err != nil {
		return f, err
	}
	if len(root.Content) == 0 {
		return f, f.checkSections() // reports that the file is empty
	}
	if f, err = decodeTree(root.Content[0]); err != nil {
		return f, bus.E(bus.Invalid, "nothing was changed: %w", wording.ExplainSyntax(string(text), explainTypeError(err)))
	}

	// Decoding hides some mistakes, such as empty values, so look for those in the YAML tree.
	if err := checkValues(root, nil); err != nil {
		return f, bus.E(bus.Invalid, "nothing was changed: %w", err)
	}
	if err := f.checkGeneratedKeys(); err != nil {
		return f, bus.E(bus.Invalid, "nothing was changed: %w", err)
	}

	return f, f.checkSections()
}

// parseTree parses text, which must have at most one YAML document and stay within the limits, into root.
func parseTree(text []byte, root *yaml.Node) error {
	if err := checkTextLimits(text); err != nil {
		return limitError(err)
	}

	decoder := yaml.NewDecoder(bytes.NewReader(text))
	if err := decoder.Decode(root); err != nil && !errors.Is(err, io.EOF) {
		return bus.E(bus.Invalid, "nothing was changed: %w", wording.ExplainSyntax(string(text), fixErrorLine(err)))
	}

	var next yaml.Node
	switch err := decoder.Decode(&next); {
	case err == nil:
		return bus.E(bus.Invalid, "nothing was changed: the file has more than one document: the second begins at line %d", next.Line)
	case !errors.Is(err, io.EOF):
		return bus.E(bus.Invalid, "nothing was changed: %w", wording.ExplainSyntax(string(text), fixErrorLine(err)))
	}

	if err := new(treeSize).add(root, 0, 0); err != nil {
		return limitError(err)
	}
	return nil
}

// checkSections returns an error if f is empty, or if its version doesn't support everything in it.
func (f File) checkSections() error {
	switch {
	case f.Version < 0 || f.Version > Version3:
		return bus.E(bus.Invalid, "nothing was changed: the file has version %d, but this release supports "+
			"only versions 1 to %d", f.Version, Version3)
	case f.Version < Version3 && f.MentionsAuditors():
		return bus.E(bus.Invalid, "nothing was changed: auditors need version: %d at the top of the file", Version3)
	case f.Version < Version3 && (f.MentionsAccounts() || f.Tests.MentionAccounts()):
		return bus.E(bus.Invalid, "nothing was changed: accounts and default_account need version: %d at the top of the file", Version3)
	case f.Version < Version3 && f.MentionsQueuesOrInvites():
		return bus.E(bus.Invalid, "nothing was changed: queues and invites need version: %d at the top of the file", Version3)
	case f.Version < Version3 && f.MentionsWorkloads():
		return bus.E(bus.Invalid, "nothing was changed: issuers and workload_logins need version: %d at the top of the file", Version3)
	// An empty file would match every cluster.
	case f.SSO == nil && len(f.Issuers)+len(f.Users)+len(f.Rooms)+len(f.Accounts)+len(f.Invites)+len(f.Tests) == 0:
		return bus.E(bus.Invalid, "nothing was changed: the file is empty: it defines no users, rooms, tests or sso settings").
			WithHint("check the command that wrote it, such as: unibusctl access export")
	}
	return nil
}

// MentionsQueuesOrInvites reports whether f has queues or reusable invites, which need Version3.
func (f File) MentionsQueuesOrInvites() bool {
	hasQueues := func(r Room) bool { return r.Queues != nil }
	return f.Invites != nil || hasValue(f.Rooms, hasQueues)
}

// hasValue reports whether any value of m matches.
func hasValue[K comparable, V any](m map[K]V, matches func(V) bool) bool {
	for _, value := range m {
		if matches(value) {
			return true
		}
	}
	return false
}

// zeroBasedErrorPattern matches the YAML errors whose line numbers start at 0. For line 0 the parser omits the number.
var zeroBasedErrorPattern = regexp.MustCompile(`^yaml: (?:line (\d+): )?(did not find expected (?:<document start>|node content|'-' indicator|key|',' or '[]}]').*)$`)

// fixErrorLine corrects the line number in those YAML parser errors that count lines from 0.
func fixErrorLine(err error) error {
	m := zeroBasedErrorPattern.FindStringSubmatch(err.Error())
	if m == nil {
		return err
	}
	n, _ := strconv.Atoi(m[1]) // 0 for the first line
	return fmt.Errorf("yaml: line %d: %s", n+1, m[2])
}

// checkValues looks through the YAML tree at n for mistakes that the parser would silently accept. path is the list of
// keys that leads to n. It returns an error for:
//   - A missing name, value or list item, as an unset template variable produces. The parser would skip it or use the
//     default.
//   - A number that the parser would alter, as it turns 1.5 into 1 and 010 into 8.
func checkValues(n *yaml.Node, path []string) error {
	// For anything but a mapping, check the children. List items don't add to the path.
	if n.Kind != yaml.MappingNode {
		for _, child := range n.Content {
			// Reject an empty list item. Lists in the sso section are exempt from this check.
			if n.Kind == yaml.SequenceNode && len(path) > 0 && path[0] != "sso" && child.ShortTag() == "!!null" {
				return fmt.Errorf("line %d: an item of %s has no value", child.Line, path[len(path)-1])
			}
			if err := checkValues(child, path); err != nil {
				return err
			}
		}
		return nil
	}

	// A mapping's Content alternates between names and values.
	for i := 0; i+1 < len(n.Content); i += 2 {
		name := n.Content[i]
		value := n.Content[i+1]

		// Check the name, following a YAML alias (*name) if it is one.
		name = resolveAlias(name)
		if name.ShortTag() == "!!null" {
			return fmt.Errorf("line %d: a name is missing before the colon; if the name really is null, put it in quotes: \"null\"", n.Content[i].Line)
		}

		valuePath := append(slices.Clip(path), name.Value)
		if name.ShortTag() == "!!merge" { // "<<: *other" merges its values into this mapping
			valuePath = path
		}

		// Check the value. A setting must have one, although "" is valid for a few. A section may be empty.
		value = resolveAlias(value)
		isBlank := value.Kind == yaml.ScalarNode && value.Value == "" && !slices.Contains(blankableSettings, name.Value)
		if (value.ShortTag() == "!!null" || isBlank) && requiresValue(valuePath) {
			return fmt.Errorf("line %d: %s has no value%s", name.Line, name.Value, strayCommaHint(n, name))
		}

		if err := checkWholeNumber(valuePath, value); err != nil {
			return err
		}
		if err := checkValues(value, valuePath); err != nil {
			return err
		}
	}
	return nil
}

// blankableSettings are the settings for which "" is a valid value. For any other, "" is probably an unset template
// variable, and the default may be permanent access.
var blankableSettings = []string{
	"description", "grant_to", "topic", "template", "claim", "scopes", "params", "redirect",
	"client_secret", "ca",
}

// requiresValue reports whether path, a list of keys in an access file, leads to a setting that must have a value, such
// as users.bob.role. Other paths lead to a section that may be empty, such as users or users.bob. The depth of a path
// mostly tells which it is. List indexes aren't part of a path.
func requiresValue(path []string) bool {
	// Settings: sso.SETTING, and the role at sso.groups.GROUP.ROOM. Sections: sso.groups and sso.previous.
	if len(path) > 1 && path[0] == "sso" {
		isSetting := len(path) == 2 && path[1] != "groups" && path[1] != "previous"
		return isSetting || len(path) == 4
	}

	// Settings: the grant at accounts.ACCOUNT.users.USER (or groups.GROUP), and everything below it.
	if len(path) > 1 && path[0] == "accounts" {
		return len(path) >= 4
	}

	// invites is a list, and every field of its items is a setting.
	if len(path) > 1 && path[0] == "invites" {
		return true
	}

	// Settings: rooms.ROOM.queues.QUEUE.SETTING.
	if len(path) > 2 && path[0] == "rooms" && path[2] == "queues" {
		return len(path) == 5
	}

	// Settings: users.USER.workload_logins.LOGIN, and everything below it.
	if len(path) > 2 && path[0] == "users" && path[2] == "workload_logins" {
		return len(path) >= 4
	}

	// All other paths. Those of length 2 are always sections, such as rooms.ROOM or issuers.ISSUER.
	switch len(path) {
	case 1:
		return path[0] == "version"
	// Settings, such as users.USER.status, rooms.ROOM.description and issuers.ISSUER.url. The exceptions are the
	// sections rooms.ROOM.members and rooms.ROOM.hooks.
	case 3:
		return path[0] == "users" || (path[2] != "members" && path[2] != "hooks")
	// Settings, such as rooms.ROOM.members.USER and rooms.ROOM.retention.max_age. The exception is the section
	// rooms.ROOM.hooks.HOOK.
	case 4:
		return path[2] != "hooks"
	}
	return len(path) == 5 // settings such as rooms.ROOM.hooks.HOOK.expires
}

// Text is a string that must survive a YAML round trip exactly, including whitespace.
type Text string

// MarshalYAML quotes a string that a YAML block scalar would alter: one with unusual spaces or line
// endings, or with leading or trailing whitespace.
func (t Text) MarshalYAML() (any, error) {
	n := &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: string(t)}
	if strings.ContainsAny(n.Value, "\r\t\u0085\u2028\u2029\ufeff") || strings.Trim(n.Value, " \n") != n.Value {
		n.Style = yaml.DoubleQuotedStyle
	}
	return n, nil
}
