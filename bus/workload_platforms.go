package bus

import (
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// This file describes the tokens of CI platforms. On these platforms anybody can get a token with any audience, so only
// a claim keeps strangers out. The table is built in, because an admin who chose the wrong claim would never notice.

// The claims that identify the owner of a token.
const (
	repositoryClaim = "repository_id"
	projectClaim    = "project_id"
	subjectClaim    = "sub"
	circleCIClaim   = "oidc.circleci.com/project-id"
	buildkiteClaim  = "pipeline_id"
)

// ownerClaims lists the claims that identify a token's owner, in order of precedence.
var ownerClaims = []string{repositoryClaim, projectClaim, subjectClaim, circleCIClaim, buildkiteClaim}

// platform describes the tokens of one CI platform.
type platform struct {
	name          string
	url           *regexp.Regexp // matches the host and path of its issuers
	subjectPrefix string         // recognizes an installation at another URL

	ownerClaim    string // the claim with an ID that is never reused
	ownerFormat   idFormat
	ownerHint     string
	subjectPolicy subjectClaimPolicy

	// A rule that lacks one of these claims may admit jobs that run the code of a pull request.
	triggerClaims []string
}

// subjectClaimPolicy says whether a rule may use the claim sub instead of a platform's owner claim.
type subjectClaimPolicy int

const (
	subjectRejected subjectClaimPolicy = iota // sub contains names, which a stranger can take over
	subjectWarned                             // sub contains names, but some tokens have nothing better
	subjectAccepted                           // sub contains IDs
)

type idFormat struct {
	name    string
	pattern *regexp.Regexp
}

var (
	numberFormat = idFormat{"a number", regexp.MustCompile(`^[0-9]+$`)}
	uuidFormat   = idFormat{"a UUID", regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`)}
)

const claimsHint = "unibusctl workload test FILE --verbose lists the claims of a token"

var platforms = []platform{
	{
		name: "GitHub", url: regexp.MustCompile(`^token\.actions\.|^[^/]+/_services/token$`), subjectPrefix: "repo:",
		ownerClaim: repositoryClaim, ownerFormat: numberFormat, ownerHint: "gh api repos/OWNER/REPOSITORY --jq .id",
		triggerClaims: []string{"event_name"},
	},
	{
		name: "GitLab", url: regexp.MustCompile(`^gitlab\.`), subjectPrefix: "project_path:",
		ownerClaim: projectClaim, ownerFormat: numberFormat, ownerHint: "you can find the ID in a CI job's CI_PROJECT_ID variable",
		triggerClaims: []string{"pipeline_source"},
	},
	{
		name: "Codeberg", url: regexp.MustCompile(`^codeberg\.org/`), // a Forgejo at which anybody can register
		ownerClaim: repositoryClaim, ownerFormat: numberFormat, ownerHint: claimsHint,
		triggerClaims: []string{"event_name"},
	},
	{
		name: "Forgejo", url: regexp.MustCompile(`/api/actions$`),
		ownerClaim: repositoryClaim, ownerFormat: numberFormat, ownerHint: claimsHint, subjectPolicy: subjectWarned,
		triggerClaims: []string{"event_name"},
	},
	{
		name: "CircleCI", url: regexp.MustCompile(`^oidc\.circleci\.com(/|$)`),
		ownerClaim: circleCIClaim, ownerFormat: uuidFormat, ownerHint: "you can find the ID in a CI job's CIRCLE_PROJECT_ID variable",
		subjectPolicy: subjectAccepted,
		triggerClaims: []string{"oidc.circleci.com/vcs-origin", "oidc.circleci.com/vcs-ref"},
	},
	{
		name: "Buildkite", url: regexp.MustCompile(`^agent\.buildkite\.com(/|$)`),
		ownerClaim: buildkiteClaim, ownerFormat: uuidFormat, ownerHint: "you can find the ID in a CI job's BUILDKITE_PIPELINE_ID variable",
		subjectPolicy: subjectWarned,
		triggerClaims: []string{"build_branch"},
	},
}

// detectPlatform returns the known CI platform that the rule is for, or false if there is none.
func (r WorkloadRule) detectPlatform(issuerURL string) (platform, bool) {
	var hostAndPath string
	if u, err := url.Parse(issuerURL); err == nil {
		hostAndPath = strings.ToLower(u.Hostname()) + u.Path
	}

	owner, _ := r.OwnerClaim()

	// Match by the issuer's URL first, because Forgejo's sub claim looks like GitHub's. Then try the prefix of the sub
	// claim, and last an owner claim that only one platform uses.
	for _, matches := range []func(platform) bool{
		func(p platform) bool { return p.url.MatchString(hostAndPath) },
		func(p platform) bool {
			return p.subjectPrefix != "" && strings.HasPrefix(r.requiredValue(subjectClaim), p.subjectPrefix)
		},
		// needsAnySubject is true for the owner claims of CircleCI and Buildkite.
		func(p platform) bool { return p.ownerClaim == owner.Name && needsAnySubject(owner) },
	} {
		if i := slices.IndexFunc(platforms, matches); i >= 0 {
			return platforms[i], true
		}
	}
	return platform{}, false
}

// isOwnerIDRequiredBy reports whether r requires the platform's owner claim, with a value that looks like an ID.
func (p platform) isOwnerIDRequiredBy(r WorkloadRule) bool {
	return p.ownerFormat.pattern.MatchString(r.requiredValue(p.ownerClaim))
}

// CheckFor is like Validate, but also rejects a rule that a stranger could satisfy at the issuer with this URL, for
// example by taking over the name of a renamed or deleted repository. A self-hosted CI platform is recognized by the
// form of its URL or claims.
func (r WorkloadRule) CheckFor(issuerURL string) error {
	if err := r.Validate(); err != nil {
		return err
	}
	if _, err := url.Parse(issuerURL); err != nil {
		return checkIssuerURL(issuerURL) // returns the error that explains the invalid URL
	}

	// On a known platform, the rule must require the ID of the repository's owner. Requiring the sub claim is enough,
	// unless the platform's subjectPolicy rejects it because its names can be taken over.
	p, isKnown := r.detectPlatform(issuerURL)
	subjectSuffices := p.subjectPolicy != subjectRejected && r.requiredValue(subjectClaim) != ""
	if !isKnown || p.isOwnerIDRequiredBy(r) || subjectSuffices {
		return nil
	}
	return E(Invalid, "a stranger could get a matching token from %s: also require the claim %s, which is %s",
		p.name, p.ownerClaim, p.ownerFormat.name).
		WithHint("%s", ShellLiteral(p.ownerHint))
}

// WarningsFor returns warnings about who else could log in under a rule that has passed CheckFor, given the issuer's
// URL. It can only warn about known CI platforms.
func (r WorkloadRule) WarningsFor(issuerURL string) (warnings []string) {
	p, isKnown := r.detectPlatform(issuerURL)
	if !isKnown {
		return nil
	}

	// On some platforms the token's sub claim consists of names, which a stranger can take over. Warn of that unless
	// the rule requires the owner's ID, either as a claim of its own or as the sub claim itself (Buildkite's
	// --subject-claim).
	subjectIsID := p.ownerFormat.pattern.MatchString(r.requiredValue(subjectClaim))
	if p.subjectPolicy == subjectWarned && !p.isOwnerIDRequiredBy(r) && !subjectIsID {
		warnings = append(warnings, fmt.Sprintf("whoever takes over a name in its sub at %s can log in: name %s, if the tokens have it",
			p.name, p.ownerClaim))
	}

	// Unless the rule restricts what triggered the job, it also matches jobs that run the code of a pull request.
	missing := selectWhere(p.triggerClaims, func(name string) bool { return r.requiredValue(name) == "" })
	if len(missing) > 0 {
		warnings = append(warnings, "jobs for pull requests may log in too: name "+strings.Join(missing, " and "))
	}
	return warnings
}
