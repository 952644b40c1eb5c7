package ui

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
)

// readOnlyMode is the mode of a permissionsForm that stands for bus.ReadOnlyRights.
const readOnlyMode = "read-only"

// permissionsForm holds the fields in which an admin or owner chooses permissions. Each list has one entry per line. Only the mode
// "patterns" uses the lists and responses.
type permissionsForm struct {
	Mode           string `json:"mode"`
	Presets        string `json:"presets"`
	AllowPublish   string `json:"allow_publish"`
	DenyPublish    string `json:"deny_publish"`
	AllowSubscribe string `json:"allow_subscribe"`
	DenySubscribe  string `json:"deny_subscribe"`
	Responses      string `json:"responses"` // see bus.ParseResponses
	Inbox          string `json:"inbox"`     // see bus.AccountRights.Inbox

	Lift string `json:"lift,omitempty"` // not empty: see bus.GrantChange.Replace
}

// fillPermissionsForm returns a form that produces the permissions r if it is saved unchanged.
func fillPermissionsForm(r bus.AccountRights) permissionsForm {
	mode := string(r.Mode)
	if extra, isReadOnly := r.CutReadOnly(); isReadOnly && isEmpty(extra) { // read-only access is stored as patterns, so recognize it
		mode = readOnlyMode
	}
	if r.Owner {
		mode = bus.OwnerTerm
	}
	if r.IsSubscribeOnly() { // so is subscribe-only access, whose queue groups stay as they are
		mode = string(bus.AccountSubscribeOnly)
	}
	return permissionsForm{
		Mode: mode, Presets: joinLines(r.Presets), Responses: r.Responses.Text(), Inbox: r.Inbox,
		AllowPublish: joinLines(r.Publish.Allow), DenyPublish: joinLines(r.Publish.Deny),
		AllowSubscribe: joinLines(r.Subscribe.Allow), DenySubscribe: joinLines(r.Subscribe.Deny),
	}
}

func isEmpty(r bus.AccountRights) bool { return r.Equal(bus.AccountRights{Mode: bus.AccountPatterns}) }

func joinLines[T ~string](entries []T) string {
	var lines []string
	for _, entry := range entries {
		lines = append(lines, string(entry))
	}
	return strings.Join(lines, "\n")
}

func splitLines[T ~string](text string) (entries []T) {
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); line != "" {
			entries = append(entries, T(line))
		}
	}
	return entries
}

// parse returns the permissions chosen in the form. There is no default, so a missing or empty form is an error.
func (f *permissionsForm) parse() (permissions bus.AccountRights, err error) {
	if f == nil || f.Mode == "" {
		return permissions, bus.E(bus.Invalid, "choose the user's permissions")
	}

	if f.Mode == bus.OwnerTerm {
		return bus.OwnerRights(), nil
	}
	if f.Mode == readOnlyMode {
		permissions = bus.ReadOnlyRights()
		permissions.Inbox = cmp.Or(f.Inbox, permissions.Inbox)
		return permissions, permissions.Validate()
	}
	permissions.Mode = bus.AccountMode(f.Mode)
	if permissions.Mode != bus.AccountPatterns {
		return permissions, permissions.Validate() // only the "patterns" mode uses the remaining fields
	}

	permissions.Presets = splitLines[bus.Preset](f.Presets)
	permissions.Publish = bus.SubjectPatterns{Allow: splitLines[string](f.AllowPublish), Deny: splitLines[string](f.DenyPublish)}
	permissions.Subscribe = bus.SubjectPatterns{Allow: splitLines[string](f.AllowSubscribe), Deny: splitLines[string](f.DenySubscribe)}
	permissions.Inbox = f.Inbox
	if limit := strings.TrimSpace(f.Responses); limit != "" {
		if permissions.Responses, err = bus.ParseResponses(limit); err != nil {
			return permissions, err
		}
	}

	if isEmpty(permissions) {
		return permissions, bus.E(bus.Invalid, "enter at least one preset or subject pattern")
	}
	return permissions, permissions.Validate()
}

// permissionsRequest holds permissions that are chosen but not yet granted.
type permissionsRequest struct {
	User        string           `json:"user"`
	Accounts    []bus.AppAccount `json:"accounts"` // in which they would apply
	Permissions *permissionsForm `json:"permissions"`
}

// previewPermissions describes what the permissions form would allow a new user.
func previewPermissions(ctx context.Context, s *server, in permissionsRequest) (any, error) {
	permissions, err := in.Permissions.parse()
	if err != nil {
		return nil, err
	}

	permissions = permissions.WithDefaults()
	if err := permissions.Validate(); err != nil {
		return nil, err
	}

	// Permissions can contain the placeholder {handle}. If a valid username has been entered, fill it in.
	if username, err := bus.ParseHandle(in.User); err == nil {
		inboxInForm := permissions.Inbox

		// permissions.For fills in the placeholders, but it also renames any inbox after the user. That is right only
		// if the form asks for the placeholder inbox (bus.PrivateInbox). Otherwise put the form's inbox back: a user
		// who was renamed from bob to rob still has bob's.
		permissions = permissions.For(username)
		if inboxInForm != bus.PrivateInbox {
			permissions.Inbox = inboxInForm
		}
	}

	view := describePermissions(permissions)
	view.Warnings = append(view.Warnings, s.checkPresetTargets(ctx, permissions, in.Accounts...)...)
	return view, nil
}

// checkPresetTargets returns warnings about the presets that don't fit the streams of the accounts.
func (s *server) checkPresetTargets(ctx context.Context, permissions bus.AccountRights, accounts ...bus.AppAccount) (warnings []string) {
	if len(permissions.Presets) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	for _, name := range accounts {
		list, err := s.API.AppAccounts(ctx, bus.AppAccountQuery{Account: name})
		if err != nil {
			warnings = append(warnings, fmt.Sprintf("couldn't compare the presets with the streams of account %s", name))
		}
		for _, account := range list.Accounts {
			hasAllStreams := len(list.Missing) == 0 && len(account.Streams) == account.Usage.Streams
			warnings = append(warnings, grantcheck.TargetWarnings(permissions, account, hasAllStreams)...)
		}
	}
	return warnings
}

// editedGrant is the result of editPermissions.
type editedGrant struct {
	explainedChange
	Grant *grantRow `json:"grant"` // nil if it couldn't be read after the change
}

// editPermissionsRequest changes a grant, unless somebody else has changed it since the form was opened.
type editPermissionsRequest struct {
	grantRequest
	Shown string `json:"shown"` // summary of the permissions that the form started from
}

// editPermissions replaces the permissions of an existing grant. It keeps the connection limit, and the expiry unless
// the request sets one. It first checks that the grant is still the one that the form showed, so that a form that was
// left open doesn't undo another admin's change.
func editPermissions(ctx context.Context, s *server, in editPermissionsRequest) (edited editedGrant, err error) {
	change, err := s.requestedGrant(ctx, in.grantRequest)
	if err != nil {
		return edited, err
	}

	query := bus.GrantQuery{Account: in.Account, User: in.User}
	before, err := s.API.Grants(ctx, query)
	if err != nil {
		return edited, err
	}
	if len(before) != 1 || before[0].String() != in.Shown {
		return edited, bus.E(bus.Conflict, "nothing was saved, because this user's access has changed or ended since you opened the form").
			WithHint("close the form, and check the user's current permissions")
	}

	result, err := s.API.GrantAccount(ctx, in.Account, in.User, change)
	if err != nil {
		return edited, err
	}
	edited.explainedChange = explainChange(withoutGrantDiffs(result))
	if grants, _ := s.API.Grants(ctx, query); len(grants) == 1 { // the change succeeded, so a failed read isn't an error
		edited.Grant = &describeGrants(grants)[0]
	}
	return edited, nil
}

// withoutGrantDiffs drops a change's list of added and removed permissions, which the page shows in its own way.
func withoutGrantDiffs(change bus.Change) bus.Change {
	if change.Consequences != nil {
		change.Consequences.Grants = nil
	}
	return change
}
