package bus

import (
	"cmp"
	"net/url"
	"slices"
	"strings"
)

const (
	maxClaims           = 8
	maxClaimNameLength  = 100
	maxClaimValueLength = 300
	// maxClaimsSize keeps a machine's record, with MaxWorkloadLogins and its grants, below the largest size of a message.
	maxClaimsSize = 600
)

// Claim is one statement of a token. A slash in Name descends into an object, as in kubernetes.io/namespace.
type Claim struct {
	Name  string `json:"name"`
	Value string `json:"value"`
}

func (c Claim) String() string { return c.Name + "=" + c.Value }

// ParseClaim reads NAME=VALUE.
func ParseClaim(s string) (Claim, error) {
	name, value, ok := strings.Cut(s, "=")
	if !ok {
		return Claim{}, E(Invalid, "claim %s is not NAME=VALUE", quoteInput(s))
	}
	c := Claim{name, value}
	return c, c.Validate()
}

// fixedClaims are the claims that a rule cannot name: they are checked for every token anyway, or differ in each token.
var fixedClaims = []string{"iss", "aud", "exp", "iat", "nbf", "jti"}

// Validate checks that a rule can name the claim.
func (c Claim) Validate() error {
	switch {
	case c.Name == "" || len(c.Name) > maxClaimNameLength || !isPrintableLine(c.Name) || strings.ContainsAny(c.Name, "= "):
		return E(Invalid, "%s is not the name of a claim", quoteInput(c.Name))
	case slices.Contains(fixedClaims, c.Name):
		return E(Invalid, "a workload login cannot name the claim %s: unibus checks issuer, audience and times itself", c.Name)
	case c.Value == "" || len(c.Value) > maxClaimValueLength || !isPrintableLine(c.Value):
		return E(Invalid, "the claim %s needs a value of 1 to %d bytes, on one line", c.Name, maxClaimValueLength)
	case strings.Contains(c.Value, "*"):
		return E(Invalid, "the claim %s has a *, but claims match exactly: name others, or create a login for each value", c.Name)
	}
	return nil
}

// SortedClaims returns a copy of claims that is sorted by name.
func SortedClaims(claims []Claim) []Claim {
	return slices.SortedFunc(slices.Values(claims), func(a, b Claim) int { return cmp.Compare(a.Name, b.Name) })
}

func validateClaims(claims []Claim) error {
	size := 0
	for i, c := range claims {
		if err := c.Validate(); err != nil {
			return err
		}
		if slices.ContainsFunc(claims[:i], func(other Claim) bool { return other.Name == c.Name }) {
			return E(Invalid, "the claim %s is named twice: create a login for each value", c.Name)
		}
		size += len(c.Name) + len(c.Value)
	}
	if len(claims) > maxClaims || size > maxClaimsSize {
		return E(Invalid, "a workload login may have at most %d claims, of %d bytes in all", maxClaims, maxClaimsSize)
	}
	if _, ok := (WorkloadRule{Claims: claims}).OwnerClaim(); !ok {
		return E(Invalid, "anybody with a token of the issuer could log in: name the claim sub, or for GitHub repository_id, "+
			"or for GitLab project_id")
	}
	return nil
}

// The claims that say whose token it is.
const (
	gitHubOwnerClaim = "repository_id"
	gitLabOwnerClaim = "project_id"
	subjectClaim     = "sub"
)

// OwnerClaim returns the claim of the rule that a stranger on the same platform cannot have. A valid rule has one.
func (r WorkloadRule) OwnerClaim() (Claim, bool) {
	for _, name := range []string{gitHubOwnerClaim, gitLabOwnerClaim, subjectClaim} {
		if value := r.claim(name); value != "" {
			return Claim{name, value}, true
		}
	}
	return Claim{}, false
}

func (r WorkloadRule) claim(name string) string {
	for _, c := range r.Claims {
		if c.Name == name {
			return c.Value
		}
	}
	return ""
}

// CheckFor is like Validate, and also refuses a rule that a stranger could satisfy at the issuer with this URL. On GitHub and GitLab
// anybody gets tokens with any audience, and can take the name of a repository that was renamed or deleted. A self-hosted GitHub or
// GitLab is recognized by the form of the claim sub.
func (r WorkloadRule) CheckFor(issuerURL string) error {
	if err := r.Validate(); err != nil {
		return err
	}
	u, err := url.Parse(issuerURL)
	if err != nil {
		return checkIssuerURL(issuerURL)
	}
	host, subject := strings.ToLower(u.Hostname()), r.claim(subjectClaim)
	isGitHub := strings.HasPrefix(host, "token.actions.") || u.Path == "/_services/token" || strings.HasPrefix(subject, "repo:")
	isGitLab := strings.HasPrefix(host, "gitlab.") || strings.HasPrefix(subject, "project_path:")
	switch {
	case isGitHub && !isNumber(r.claim(gitHubOwnerClaim)):
		return E(Invalid, "a stranger could get such a token from GitHub: name the claim repository_id, which is a number").
			WithHint("gh api repos/OWNER/REPOSITORY --jq .id")
	case isGitLab && !isNumber(r.claim(gitLabOwnerClaim)):
		return E(Invalid, "a stranger could get such a token from GitLab: name the claim project_id, which is a number").
			WithHint("a job has it in CI_PROJECT_ID")
	}
	return nil
}

func isNumber(s string) bool { return s != "" && strings.Trim(s, "0123456789") == "" }
