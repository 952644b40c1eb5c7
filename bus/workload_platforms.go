package bus

import (
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"unibus.internal/bus/wire/lists"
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
	ownerIDFormat idFormat
	ownerHint     string
	subjectPolicy subjectClaimPolicy

	// A rule that lacks one of these claims may admit jobs that run the code of a pull request.
	triggerClaims []string
}

// subjectClaimPolicy says whether a rule may use the claim sub instead of a platform's owner claim.
type subjectClaimPolicy int

const (
	subjectRejected           subjectClaimPolicy = iota // sub contains names, which a stranger can take over
	subjectAllowedWithWarning                           // sub contains names, but some tokens have nothing better
	subjectAccepted                                     // sub contains IDs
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
		ownerClaim: repositoryClaim, ownerIDFormat: numberFormat, ownerHint: "gh api repos/OWNER/REPOSITORY --jq .id",
		triggerClaims: []string{"event_name"},
	},
	{
		name: "GitLab", url: regexp.MustCompile(`^gitlab\.`), subjectPrefix: "project_path:",
		ownerClaim: projectClaim, ownerIDFormat: numberFormat, ownerHint: "you can find the ID in a CI job's CI_PROJECT_ID variable",
		triggerClaims: []string{"pipeline_source"},
	},
	{
		name: "Codeberg", url: regexp.MustCompile(`^codeberg\.org/`), // a Forgejo at which anybody can register
		ownerClaim: repositoryClaim, ownerIDFormat: numberFormat, ownerHint: claimsHint,
		triggerClaims: []string{"event_name"},
	},
	{
		name: "Forgejo", url: regexp.MustCompile(`/api/actions$`),
		ownerClaim: repositoryClaim, ownerIDFormat: numberFormat, ownerHint: claimsHint, subjectPolicy: subjectAllowedWithWarning,
		triggerClaims: []string{"event_name"},
	},
	{
		name: "CircleCI", url: regexp.MustCompile(`^oidc\.circleci\.com(/|$)`),
		ownerClaim: circleCIClaim, ownerIDFormat: uuidFormat, ownerHint: "you can find the ID in a CI job's CIRCLE_PROJECT_ID variable",
		subjectPolicy: subjectAccepted,
		triggerClaims: []string{"oidc.circleci.com/vcs-origin", "oidc.circleci.com/vcs-ref"},
	},
	{
		name: "Buildkite", url: regexp.MustCompile(`^agent\.buildkite\.com(/|$)`),
		ownerClaim: buildkiteClaim, ownerIDFormat: uuidFormat, ownerHint: "you can find the ID in a CI job's BUILDKITE_PIPELINE_ID variable",
		subjectPolicy: subjectAllowedWithWarning,
		triggerClaims: []string{"build_branch"},
	},
}

// detectPlatform returns the known CI platform, such as GitHub or GitLab, whose tokens the rule accepts. It returns
// false if it recognizes none.
func (r WorkloadRule) detectPlatform(issuerURL string) (platform, bool) {
	var hostAndPath string
	if u, err := url.Parse(issuerURL); err == nil {
		hostAndPath = strings.ToLower(u.Hostname()) + u.Path
	}

	// The owner claim is the claim by which the rule identifies a repository, project or pipeline.
	ownerClaim, _ := r.OwnerClaim()

	// Try three tests in order, and return the first platform that passes one.
	for _, matches := range []func(platform) bool{
		// The issuer's URL comes first, because Forgejo's sub claim looks like GitHub's.
		func(p platform) bool { return p.url.MatchString(hostAndPath) },
		// A self-hosted installation has another URL, but its sub claim has a typical prefix, such as "repo:".
		func(p platform) bool {
			return p.subjectPrefix != "" && strings.HasPrefix(r.requiredValue(subjectClaim), p.subjectPrefix)
		},
		// The owner claims of CircleCI and Buildkite identify the platform, because no other known platform uses them.
		func(p platform) bool {
			return p.ownerClaim == ownerClaim.Name && isCircleCIOrBuildkiteClaim(ownerClaim)
		},
	} {
		if i := slices.IndexFunc(platforms, matches); i >= 0 {
			return platforms[i], true
		}
	}
	return platform{}, false
}

// isOwnerIDRequiredBy reports whether r requires the platform's owner claim, with a value that looks like an ID.
func (p platform) isOwnerIDRequiredBy(r WorkloadRule) bool {
	return p.ownerIDFormat.pattern.MatchString(r.requiredValue(p.ownerClaim))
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

	// On a known platform, the rule must require the ID of the repository, project or pipeline. Requiring the sub claim
	// is enough, unless the platform's subjectPolicy rejects it because its names can be taken over.
	p, isKnown := r.detectPlatform(issuerURL)
	subjectSuffices := p.subjectPolicy != subjectRejected && r.requiredValue(subjectClaim) != ""
	if !isKnown || p.isOwnerIDRequiredBy(r) || subjectSuffices {
		return nil
	}
	return E(Invalid, "a stranger could get a matching token from %s: also require the claim %s, which is %s",
		p.name, p.ownerClaim, p.ownerIDFormat.name).
		WithHint("%s", ShellLiteral(p.ownerHint))
}

// WarningsFor returns warnings about strangers who could log in under the rule, given the URL of the token issuer. The
// rule must have passed CheckFor. Only known CI platforms produce warnings.
//
// Each warning ends with its remedy, "name CLAIM", which tells the admin to add that claim to the rule.
func (r WorkloadRule) WarningsFor(issuerURL string) (warnings []string) {
	ci, isKnown := r.detectPlatform(issuerURL)
	if !isKnown {
		return nil
	}

	// Some platforms let a rule rely on the token's sub claim, although it normally consists of names, which a stranger
	// can take over. Such a rule is safe only if it pins the owner's ID (a number or UUID that is never reused). It can
	// do that in two ways: by requiring the platform's owner claim, or by requiring a sub that is itself such an ID
	// (Buildkite's --subject-claim).
	subHoldsOwnerID := ci.ownerIDFormat.pattern.MatchString(r.requiredValue(subjectClaim))
	if ci.subjectPolicy == subjectAllowedWithWarning && !ci.isOwnerIDRequiredBy(r) && !subHoldsOwnerID {
		warnings = append(warnings, fmt.Sprintf("whoever takes over a name in its sub at %s can log in: name %s, if the tokens have it",
			ci.name, ci.ownerClaim))
	}

	// The trigger claims say what started a CI job. A rule that ignores one of them also admits jobs that run the code
	// of a pull request.
	uncheckedClaims := lists.Filter(ci.triggerClaims, func(name string) bool { return r.requiredValue(name) == "" })
	if len(uncheckedClaims) > 0 {
		warnings = append(warnings, "jobs for pull requests may log in too: name "+strings.Join(uncheckedClaims, " and "))
	}
	return warnings
}
