package accessplan

import (
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	rules "unibus.internal/internal/control/access"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/control/record"
)

// This file has the oracle of TestGrantSequences: what the auth service would mint, tried with sample subjects. It compares sets of
// samples and never patterns, and so shares nothing with the guard.

// abilities is a set of the entries of abilityNames.
type abilities uint32

const (
	mayConnect abilities = 1 << iota
	mayConnectOften
	mayRespond
	mayOrder
	mayCancel
	mayReadCarts
	mayWriteCarts
	mayDeleteStreams
	mayReply
	mayReportAnn
	mayAdminAnn
	mayReportAnna
	mayAdminAnna
	mayServe
	mayReadNews
	mayReadAudit
	mayReadReplies
	mayReadAnn
	mayReadAnna

	everything = mayReadAnna<<1 - 1
	allInboxes = mayReadReplies | mayReadAnn | mayReadAnna
	listening  = mayServe | mayReadNews | mayReadAudit
)

var abilityNames = []string{
	"connect", "many connections", "respond",
	"pub orders.new", "pub orders.cancel", "pub $JS.API.DIRECT.GET.KV_carts", "pub $KV.carts.a", "pub $JS.API.STREAM.DELETE.X", "pub _INBOX.x.1",
	"pub status.ann.up", "pub status.ann.admin", "pub status.anna.up", "pub status.anna.admin",
	"sub prices.get", "sub news.a", "sub audit.a", "sub _INBOX.x.1", "sub _INBOX.ann.1", "sub _INBOX.anna.1",
}

func (a abilities) String() string {
	var names []string
	for i, name := range abilityNames {
		if a&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return "[" + strings.Join(names, ", ") + "]"
}

// forHandle takes the subjects with ann for those with {handle}. A set that has all inboxes means them all.
func (a abilities) forHandle(h bus.Handle) abilities {
	for _, pair := range [][2]abilities{{mayReportAnn, mayReportAnna}, {mayAdminAnn, mayAdminAnna}, {mayReadAnn, mayReadAnna}} {
		if both := pair[0] | pair[1]; h == "anna" && a&both == pair[0] {
			a ^= both
		}
	}
	return a
}

func matchesSample(pattern, subject string) bool {
	want, patternRest, _ := strings.Cut(pattern, ".")
	got, subjectRest, _ := strings.Cut(subject, ".")
	if want == "" || got == "" {
		return want == got
	}
	return want == ">" || ((want == "*" || want == got) && matchesSample(patternRest, subjectRest))
}

// An oracle remembers the abilities of the rights that it has tried.
type oracle map[string]abilities

func (o oracle) try(r bus.AccountRights, limit bus.ConnectionLimit) abilities {
	key := r.String()
	if o[key] == 0 {
		o[key] = trySamples(natsperm.ForCredential(r))
	}
	if limit == 0 {
		return o[key] | mayConnectOften
	}
	return o[key]
}

func trySamples(p bus.SubjectPermissions) abilities {
	a := mayConnect
	publishesAnywhere := len(p.Publish.Deny) == 0 && (len(p.Publish.Allow) == 0 || slices.Contains(p.Publish.Allow, ">"))
	if !p.Responses.IsZero() || publishesAnywhere {
		a |= mayRespond
	}
	for i, name := range abilityNames {
		verb, subject, _ := strings.Cut(name, " ")
		patterns, isSample := map[string]bus.SubjectPatterns{"pub": p.Publish, "sub": p.Subscribe}[verb]
		matches := func(pattern string) bool { return matchesSample(pattern, subject) }
		isAllowed := len(patterns.Allow) == 0 || slices.ContainsFunc(patterns.Allow, matches)
		if isSample && isAllowed && !slices.ContainsFunc(patterns.Deny, matches) {
			a |= 1 << i
		}
	}
	return a
}

// A future is what a login gets now, and in each later hour. No step names an expiry beyond its last entry.
type future [3]abilities

const forGood = len(future{})

func hoursAfter(now time.Time, hours int) time.Time { return now.Add(time.Duration(hours) * time.Hour) }

// mint returns the future of u, and the hour in which a credential of now ends.
func (o oracle) mint(u record.User, now time.Time) (f future, term int) {
	term = forGood
	for hour := range f {
		part, _ := (&rules.Access{User: u}).ForLogin(rules.Login{Account: "shop"}, hoursAfter(now, hour))
		if part == nil {
			continue
		}
		given, _ := part.Account()
		g, _ := u.GrantFor("shop", hoursAfter(now, hour))
		f[hour] = o.try(given.AccountRights, g.MaxConnections)
		if hour == 0 && !part.ShiftEnd.IsZero() {
			term = int(part.ShiftEnd.Sub(now) / time.Hour)
		}
	}
	return f, term
}

// A shownGrant is what a client reads in the JSON of a grant.
type shownGrant struct {
	bus.AccountRights
	MaxConnections bus.ConnectionLimit `json:"max_connections"`
	ExpiresAt      *time.Time          `json:"expires_at"`
	Afterwards     *shownGrant         `json:"afterwards"`
}

func (o oracle) read(g *shownGrant, now time.Time) (f future) {
	for hour := range f {
		for g != nil && g.ExpiresAt != nil && !g.ExpiresAt.After(hoursAfter(now, hour)) {
			g = g.Afterwards
		}
		if g != nil {
			f[hour] = o.try(g.AccountRights, g.MaxConnections)
		}
	}
	return f
}
