package api

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// An owner, a member, a home user and another account's owner call every operation, aimed at their own team, at the other
// team and at one that doesn't exist. They learn nothing about the other team, and change nothing there.
func TestAccountBoundary(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	w := newOwnersWorld(t, cluster.Options{})
	w.fill(t)
	operations := w.servedOperations(t)
	wantAllClassified(t, operations)

	// The owner of otter is the last of that team, because their requests remove things.
	for _, c := range []boundaryCaller{
		{"home user", w.otter.guest, w.otter, homeUserColumn},
		{"member", w.otter.member, w.otter, memberColumn},
		{"owner", w.otter.owner, w.otter, ownerColumn},
		{"other owner", w.zebra.owner, w.zebra, ownerColumn},
	} {
		t.Run(c.title, func(t *testing.T) {
			other := w.otherTeam(c.own)
			before := w.stored(t, other.account)

			p := newProbe(t, w, c)
			for _, op := range operations {
				p.tryUnlisted(op)
			}
			for _, bc := range boundaryCases {
				p.try(bc)
			}

			if after := w.stored(t, other.account); after != before {
				t.Errorf("account %s has changed:\nbefore %s\nafter  %s", other.account, before, after)
			}
			if c.own.connElsewhere.Flush() != nil {
				t.Errorf("a connection to account %s was closed", other.account)
			}
		})
	}
}

// servedOperation is an operation in the OpenAPI document.
type servedOperation struct {
	id, method, path string
	definition       map[string]any
}

// servedOperations returns all operations in node 1's document, including those that w.Doc leaves out.
func (w *ownersWorld) servedOperations(t *testing.T) (operations []servedOperation) {
	t.Helper()
	var doc struct {
		Paths map[string]map[string]map[string]any
	}
	w.API(1, nil).Want(t, http.StatusOK, "GET", "/openapi.json", nil).Decode(t, &doc)
	for path, methods := range doc.Paths {
		for method, definition := range methods {
			operations = append(operations, servedOperation{definition["operationId"].(string), strings.ToUpper(method), path, definition})
		}
	}
	slices.SortFunc(operations, func(a, b servedOperation) int { return strings.Compare(a.id, b.id) })
	return operations
}

func wantAllClassified(t *testing.T, operations []servedOperation) {
	t.Helper()
	classified := slices.Concat(closedOperations, anonymousOperations)
	for _, c := range boundaryCases {
		classified = append(classified, c.operation)
	}

	for _, op := range operations {
		if !slices.Contains(classified, op.id) {
			t.Errorf("operation %s isn't classified: decide who may call it, and add it to owners_operations_test.go", op.id)
		}
	}
	for _, id := range classified {
		if !slices.ContainsFunc(operations, func(op servedOperation) bool { return op.id == id }) {
			t.Errorf("operation %s is classified, but doesn't exist", id)
		}
	}
}

// The columns of boundaryCase.outcomes. The one for the other team is otherTeamOffset further right.
const (
	ownerColumn = iota
	memberColumn
	homeUserColumn
	otherTeamOffset = 4
)

type boundaryCaller struct {
	title string
	*team.Person
	own    *accountTeam
	column int
}

// probe sends requests as one caller, and checks the responses.
type probe struct {
	t *testing.T
	w *ownersWorld
	boundaryCaller
	other, missing *accountTeam
	encryptionKey  []byte
	planted        *regexp.Regexp // matches a name, key or ID from outside the caller's account
}

func newProbe(t *testing.T, w *ownersWorld, c boundaryCaller) *probe {
	other := w.otherTeam(c.own)
	missing := *other
	missing.account = "llama"
	missing.tokenID = "1111111111111111"
	missing.sharedTokenID = "2222222222222222"
	missing.inviteID = "3333333333333333"

	planted := []string{
		`[\w-]*(?:` + string(other.account) + "|" + privateRoom + `)[\w-]*`, other.tokenID, other.sharedTokenID, other.inviteID,
	}
	for _, p := range []*team.Person{other.owner, other.member, other.guest} {
		planted = append(planted, p.Key().NKey(), p.Key().Hex())
	}

	_, encryptionKey := c.SealKey(t, 1)
	return &probe{
		t: t, w: w, boundaryCaller: c, other: other, missing: &missing,
		encryptionKey: mustJSON(t, encryptionKey), planted: regexp.MustCompile(strings.Join(planted, "|")),
	}
}

// aim replaces the placeholders in text with the things of a team.
func (p *probe) aim(text string, at *accountTeam) string {
	return strings.NewReplacer(
		"$account", string(at.account), "$sharedToken", at.sharedTokenID, "$shared", at.shared.Name, "$token", at.tokenID,
		"$invite", at.inviteID, "$jwt", at.jwt, "$own", string(p.own.account), "$me", p.Name,
		"$newKey", team.NewPerson(p.t, "new").Key().Hex(), "$encryptionKey", string(p.encryptionKey),
	).Replace(text)
}

// send sends a request that is aimed at a team. The response must be documented, and may name only those things from outside the
// caller's account that the request has named.
func (p *probe) send(request string, at *accountTeam) *team.Response {
	p.t.Helper()
	line := p.aim(request, at)
	r := p.w.send(p.t, 1, p.Person, line)

	q := parseRequest(line)
	if err := p.w.Doc.Check(q.Method, q.Path, r); err != nil {
		p.t.Errorf("%.200s: %.300s isn't documented: %v", line, r, err)
	}

	named := p.planted.FindAllString(line+" "+jwtPayload(line), -1)
	for _, found := range p.planted.FindAllString(string(r.Body), -1) {
		if !slices.Contains(named, found) {
			p.t.Errorf("%.200s reveals %q: %s", line, found, r)
			break
		}
	}
	return r
}

var jwtPattern = regexp.MustCompile(`eyJ[\w-]+\.([\w-]+)\.`)

// jwtPayload returns the claims of the JWT in line, or "" if there is none.
func jwtPayload(line string) string {
	m := jwtPattern.FindStringSubmatch(line)
	if m == nil {
		return ""
	}
	payload, _ := base64.RawURLEncoding.DecodeString(m[1])
	return string(payload)
}

// try aims one case at the other team and at the caller's own.
func (p *probe) try(c boundaryCase) {
	p.t.Helper()
	q := parseRequest(p.aim(c.request, p.own))
	if _, op := p.w.Doc.Operation(q.Method, q.Path); op != nil && op["operationId"] != c.operation {
		p.t.Errorf("%s is no request of operation %s", c.request, c.operation)
	}

	outside := p.send(c.request, p.other)
	p.wantStatus(c.request, p.other, outside, statusesOf[c.outcomes[p.column+otherTeamOffset]]...)
	isFilteredByTeam := strings.Contains(c.request, "=$account") || strings.Contains(c.request, "=$token")
	if outside.Status >= http.StatusBadRequest || isFilteredByTeam {
		p.wantSameAsMissing(c.request, outside)
	}

	inside := p.send(c.request, p.own)
	p.wantStatus(c.request, p.own, inside, statusesOf[c.outcomes[p.column]]...)
	if shows := p.aim(c.shows, p.own); inside.Status < http.StatusBadRequest && !strings.Contains(string(inside.Body), shows) {
		p.t.Errorf("%.200s lacks %s: %s", p.aim(c.request, p.own), shows, inside)
	}
}

// tryUnlisted calls op with the document's example, unless it has cases of its own.
func (p *probe) tryUnlisted(op servedOperation) {
	p.t.Helper()
	request := p.exampleRequest(op)
	switch {
	case slices.Contains(anonymousOperations, op.id):
		stranger := p.w.send(p.t, 1, team.NewPerson(p.t, "stranger"), request)
		p.wantStatus(request, p.own, p.send(request, p.own), stranger.Status)
	case slices.Contains(closedOperations, op.id):
		rejected := []int{http.StatusForbidden, http.StatusNotFound}
		if p.column == homeUserColumn {
			rejected = []int{http.StatusForbidden}
		}
		p.wantStatus(request, p.own, p.send(request, p.own), rejected...)

		outside := p.send(request, p.other)
		p.wantStatus(request, p.other, outside, rejected...)
		p.wantSameAsMissing(request, outside)
	}
}

func (p *probe) exampleRequest(op servedOperation) string {
	path := strings.NewReplacer("{user}", "$account-svc", "{room}", privateRoom, "{id}", "$invite", "{name}", "report", "{seq}", "1",
		"{issuer}", "prod", "{hook}", "ci", "{forward}", "copy", "{queue}", "resize", "{consumer}", "shared-resize",
		"{secret}", "none").Replace(op.path)
	if strings.HasSuffix(path, "/last") || strings.HasSuffix(path, "/responders") {
		path += "?topic=resize"
	}
	return strings.TrimSpace(fmt.Sprintf("%s %s %s", op.method, path, exampleBody(p.t, op.definition, p.Person)))
}

func (p *probe) wantStatus(request string, at *accountTeam, r *team.Response, want ...int) {
	p.t.Helper()
	if !slices.Contains(want, r.Status) {
		p.t.Errorf("%.200s: %.400s, want %v", p.aim(request, at), r, want)
	}
}

// wantSameAsMissing checks that foreign, the response to a request about the other team, is the one for a team that doesn't
// exist, apart from the names in the request.
func (p *probe) wantSameAsMissing(request string, foreign *team.Response) {
	p.t.Helper()
	missing := p.send(request, p.missing)
	want := strings.NewReplacer(
		string(p.missing.account), string(p.other.account), p.missing.tokenID, p.other.tokenID,
		p.missing.sharedTokenID, p.other.sharedTokenID, p.missing.inviteID, p.other.inviteID,
		missing.Header.Get("X-Request-Id"), foreign.Header.Get("X-Request-Id"),
	).Replace(missing.String())
	if foreign.String() != want {
		p.t.Errorf("%.200s tells a foreign object from a missing one:\nforeign %s\nmissing %s", request, foreign, missing)
	}
}
