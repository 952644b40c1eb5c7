package bus

import (
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// This file has what unibus knows about the tokens of CI platforms. On these anybody gets a token with any audience, so only a
// claim keeps strangers out. The table is built in, because an admin who named the wrong claim would never notice.

// The claims that say whose token it is.
const (
	repositoryClaim = "repository_id"
	projectClaim    = "project_id"
	subjectClaim    = "sub"
	circleCIClaim   = "oidc.circleci.com/project-id"
	buildkiteClaim  = "pipeline_id"
)

// ownerClaims are in the order in which they count, if a rule has several.
var ownerClaims = []string{repositoryClaim, projectClaim, subjectClaim, circleCIClaim, buildkiteClaim}

// platform describes the tokens of one product.
type platform struct {
	name          string
	url           *regexp.Regexp // matches the host and path of its issuers
	subjectPrefix string         // recognizes an installation at another URL

	owner     string // the claim with an ID that is never given out again
	ownerForm idForm
	ownerHint string
	subject   subjectUse

	// A rule that lacks one of these claims may admit jobs that run the code of a pull request.
	triggerClaims []string
}

// subjectUse says whether the claim sub may stand in for a platform's owner claim.
type subjectUse int

const (
	subjectRefused  subjectUse = iota // it has names, which a stranger can take over
	subjectWarned                     // the same, but some tokens have nothing better
	subjectAccepted                   // it has IDs
)

type idForm struct {
	name    string
	pattern *regexp.Regexp
}

var (
	numberForm = idForm{"a number", regexp.MustCompile(`^[0-9]+$`)}
	uuidForm   = idForm{"a UUID", regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)}
)

const claimsHint = "unibusctl workload test FILE --verbose lists the claims of a token"

var platforms = []platform{
	{
		name: "GitHub", url: regexp.MustCompile(`^token\.actions\.|^[^/]+/_services/token$`), subjectPrefix: "repo:",
		owner: repositoryClaim, ownerForm: numberForm, ownerHint: "gh api repos/OWNER/REPOSITORY --jq .id",
		triggerClaims: []string{"event_name"},
	},
	{
		name: "GitLab", url: regexp.MustCompile(`^gitlab\.`), subjectPrefix: "project_path:",
		owner: projectClaim, ownerForm: numberForm, ownerHint: "you can find the ID in a CI job's CI_PROJECT_ID variable",
		triggerClaims: []string{"pipeline_source"},
	},
	{
		name: "Codeberg", url: regexp.MustCompile(`^codeberg\.org/`), // a Forgejo at which anybody can register
		owner: repositoryClaim, ownerForm: numberForm, ownerHint: claimsHint,
		triggerClaims: []string{"event_name"},
	},
	{
		name: "Forgejo", url: regexp.MustCompile(`/api/actions$`),
		owner: repositoryClaim, ownerForm: numberForm, ownerHint: claimsHint, subject: subjectWarned,
		triggerClaims: []string{"event_name"},
	},
	{
		name: "CircleCI", url: regexp.MustCompile(`^oidc\.circleci\.com(/|$)`),
		owner: circleCIClaim, ownerForm: uuidForm, ownerHint: "you can find the ID in a CI job's CIRCLE_PROJECT_ID variable",
		subject:       subjectAccepted,
		triggerClaims: []string{"oidc.circleci.com/vcs-origin", "oidc.circleci.com/vcs-ref"},
	},
	{
		name: "Buildkite", url: regexp.MustCompile(`^agent\.buildkite\.com(/|$)`),
		owner: buildkiteClaim, ownerForm: uuidForm, ownerHint: "you can find the ID in a CI job's BUILDKITE_PIPELINE_ID variable",
		subject:       subjectWarned,
		triggerClaims: []string{"build_branch"},
	},
}

// platformAt returns the platform that the rule is for. The issuer's URL counts first, because Forgejo's sub looks like GitHub's.
func (r WorkloadRule) platformAt(issuerURL string) (platform, bool) {
	var address string
	if u, err := url.Parse(issuerURL); err == nil {
		address = strings.ToLower(u.Hostname()) + u.Path
	}
	owner, _ := r.OwnerClaim()
	for _, matches := range []func(platform) bool{
		func(p platform) bool { return p.url.MatchString(address) },
		func(p platform) bool {
			return p.subjectPrefix != "" && strings.HasPrefix(r.claim(subjectClaim), p.subjectPrefix)
		},
		func(p platform) bool { return p.owner == owner.Name && needsAnySubject(owner) },
	} {
		if i := slices.IndexFunc(platforms, matches); i >= 0 {
			return platforms[i], true
		}
	}
	return platform{}, false
}

func (p platform) isOwnerNamedBy(r WorkloadRule) bool {
	return p.ownerForm.pattern.MatchString(r.claim(p.owner))
}

// CheckFor is like Validate, and also refuses a rule that a stranger could satisfy at the issuer with this URL, such as by taking
// the name of a repository that was renamed or deleted. A self-hosted platform is recognized by the form of its URL or claims.
func (r WorkloadRule) CheckFor(issuerURL string) error {
	if err := r.Validate(); err != nil {
		return err
	}
	if _, err := url.Parse(issuerURL); err != nil {
		return checkIssuerURL(issuerURL)
	}
	p, isKnown := r.platformAt(issuerURL)
	subjectServes := p.subject != subjectRefused && r.claim(subjectClaim) != ""
	if !isKnown || p.isOwnerNamedBy(r) || subjectServes {
		return nil
	}
	return E(Invalid, "a stranger could get a matching token from %s: also require the claim %s, which is %s",
		p.name, p.owner, p.ownerForm.name).
		WithHint("%s", ShellLiteral(p.ownerHint))
}

// WarningsFor says whom else a rule that passes CheckFor may admit at the issuer with this URL, one sentence to an entry.
func (r WorkloadRule) WarningsFor(issuerURL string) (warnings []string) {
	p, isKnown := r.platformAt(issuerURL)
	if !isKnown {
		return nil
	}
	subjectIsID := p.ownerForm.pattern.MatchString(r.claim(subjectClaim)) // Buildkite's --subject-claim
	if p.subject == subjectWarned && !p.isOwnerNamedBy(r) && !subjectIsID {
		warnings = append(warnings, fmt.Sprintf("whoever takes over a name in its sub at %s can log in: name %s, if the tokens have it", p.name, p.owner))
	}
	missing := selectWhere(p.triggerClaims, func(name string) bool { return r.claim(name) == "" })
	if len(missing) > 0 {
		warnings = append(warnings, "jobs for pull requests may log in too: name "+strings.Join(missing, " and "))
	}
	return warnings
}
