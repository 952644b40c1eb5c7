package ui

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
)

// Saving a form without changes keeps every part of a grant.
func TestPermissionsFormKeepsEverything(t *testing.T) {
	for _, rights := range []bus.AccountRights{
		{Mode: bus.AccountFull},
		{Mode: bus.AccountSubscribeOnly},
		bus.ReadOnlyRights().For("earlier-name"),
		{
			Mode: bus.AccountPatterns, Presets: []bus.Preset{bus.ReadAllStreams}, Inbox: "_INBOX.ann",
			Subscribe: bus.SubjectPatterns{Allow: []string{"orders.>"}, Deny: []string{"> >"}},
		},
		{
			Mode: bus.AccountPatterns, Presets: []bus.Preset{"read-bucket:carts", "call:prices"}, Inbox: "_INBOX.earlier-name",
			Publish:   bus.SubjectPatterns{Allow: []string{"a.>", "b"}, Deny: []string{"a.secret"}},
			Subscribe: bus.SubjectPatterns{Allow: []string{"jobs.* workers"}, Deny: []string{"> >"}},
			Responses: bus.NewResponses(bus.UnlimitedResponses, 1500*time.Millisecond),
		},
	} {
		form := fillPermissionsForm(rights)
		if got, err := form.parse(); err != nil || !got.Equal(rights) {
			t.Errorf("%s became %s: %v", rights, got, err)
		}
	}
}

// A missing or invalid choice is an error, and never falls back to full access.
func TestPermissionsFormHasNoDefault(t *testing.T) {
	for _, tt := range []struct {
		form *permissionsForm
		want string
	}{
		{nil, "choose the user's permissions"},
		{&permissionsForm{AllowPublish: "a"}, "choose the user's permissions"},
		{&permissionsForm{Mode: "all"}, "invalid permission mode"},
		{&permissionsForm{Mode: "patterns", AllowPublish: " \n"}, "at least one preset or subject pattern"},
		{&permissionsForm{Mode: "patterns", AllowPublish: "a, b"}, "invalid pattern"},
		{&permissionsForm{Mode: "patterns", Presets: "read:all"}, "invalid permission preset"},
		{&permissionsForm{Mode: "patterns", Responses: "many"}, "invalid response limit"},
	} {
		if _, err := tt.form.parse(); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%+v: got %v, want %q", tt.form, err, tt.want)
		}
	}
}

// A list is read completely, and again if new figures arrive between its pages.
func TestAllFiguresAreOfOneRevision(t *testing.T) {
	const total = 2500
	calls := 0
	all, revision, err := loadAllPages(bus.AppFiguresQuery{Offset: 50, Limit: 25}, func(q bus.AppFiguresQuery) (page []string, _ int, revision string, _ error) {
		revision = "new"
		if calls++; calls == 1 {
			revision = "old"
		}
		for i := q.Offset; i < min(total, q.Offset+q.Limit); i++ {
			page = append(page, fmt.Sprint(revision, i))
		}
		return page, total, revision, nil
	})
	if err != nil || revision != "new" || len(all) != total || all[0] != "new0" || all[total-1] != "new2499" {
		t.Errorf("got %d entries of revision %q: %v", len(all), revision, err)
	}
}

// Only read-only access is described as publishing no messages.
func TestReadOnlyWording(t *testing.T) {
	withSubscription, err := bus.ReadOnlyRightsWith(bus.AccountRights{Subscribe: bus.SubjectPatterns{Allow: []string{"orders.>"}}})
	if err != nil {
		t.Fatal(err)
	}
	withPublishing := bus.ReadOnlyRights()
	withPublishing.Publish.Allow = []string{"orders.>"}

	for _, tt := range []struct {
		rights                   bus.AccountRights
		name, publish, subscribe string
	}{
		{bus.ReadOnlyRights(), "read-only", "no messages, only requests to read", "only the replies"},
		{withSubscription, "read-only", "no messages, only requests to read", "orders.>"},
		{withPublishing, "custom", "orders.>, requests to JetStream", "_INBOX.ann.>"},
	} {
		got := describePermissions(tt.rights.For("ann"))
		if got.Name != tt.name || got.Effective.Publish != tt.publish || !strings.Contains(got.Effective.Subscribe, tt.subscribe) {
			t.Errorf("%s is described as %s: %+v", tt.rights, got.Name, got.Effective)
		}
	}
}
