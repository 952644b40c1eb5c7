package bus

import (
	"cmp"
	"slices"
	"strings"
)

const (
	maxClaims           = 8
	maxClaimNameLength  = 100
	maxClaimValueLength = 300
	// maxClaimsSize keeps a machine user's record, with MaxWorkloadLogins and its grants, below the maximum size of a
	// message.
	maxClaimsSize = 600
)

// Claim is one claim of a JSON Web Token. A slash in Name descends into an object, as in kubernetes.io/namespace.
type Claim struct {
	Name  string `json:"name" doc:"The claim's name. Use a slash to select a nested claim, as in kubernetes.io/namespace."`
	Value string `json:"value"`
}

func (c Claim) String() string { return c.Name + "=" + c.Value }

// ParseClaim reads NAME=VALUE.
func ParseClaim(s string) (Claim, error) {
	name, value, ok := strings.Cut(s, "=")
	if !ok {
		return Claim{}, E(Invalid, "claim %s is not NAME=VALUE", QuoteInput(s))
	}
	c := Claim{name, value}
	return c, c.Validate()
}

// fixedClaims are the claims that a rule cannot match on: they are checked for every token anyway, or differ in each
// token.
var fixedClaims = []string{"iss", "aud", "exp", "iat", "nbf", "jti"}

// Validate checks that a workload login can require this claim of a token. The name and value must be printable and not
// too long, and the value can't contain wildcards.
func (c Claim) Validate() error {
	switch {
	case c.Name == "" || len(c.Name) > maxClaimNameLength || !isPrintableLine(c.Name) || strings.ContainsAny(c.Name, "= "):
		return E(Invalid, "%s is not a valid claim name", QuoteInput(c.Name))
	case slices.Contains(fixedClaims, c.Name):
		return E(Invalid, "a workload login can't match on the claim %s: unibus checks the issuer, audience and timestamps itself", c.Name)
	case c.Value == "" || len(c.Value) > maxClaimValueLength || !isPrintableLine(c.Value):
		return E(Invalid, "the claim %s needs a value of 1 to %d bytes, on one line", c.Name, maxClaimValueLength)
	case strings.Contains(c.Value, "*"):
		return E(Invalid, "the claim %s contains *, but claims match exactly: use different claims, or create a login for each value",
			c.Name)
	}
	return nil
}

// SortedClaims returns a copy of claims that is sorted by name.
func SortedClaims(claims []Claim) []Claim {
	return slices.SortedFunc(slices.Values(claims), func(a, b Claim) int { return cmp.Compare(a.Name, b.Name) })
}

// validateClaims checks the claims that a workload login requires of a token. They must be valid, have distinct names
// and fit the size limits. One of them must identify the token's owner, such as a repository.
func validateClaims(claims []Claim) error {
	size := 0
	for i, c := range claims {
		if err := c.Validate(); err != nil {
			return err
		}
		if slices.ContainsFunc(claims[:i], func(other Claim) bool { return other.Name == c.Name }) {
			return E(Invalid, "the claim %s is specified twice: create a login for each value", c.Name)
		}
		size += len(c.Name) + len(c.Value)
	}

	if len(claims) > maxClaims || size > maxClaimsSize {
		return E(Invalid, "a workload login may have at most %d claims, of %d bytes in all", maxClaims, maxClaimsSize)
	}

	if _, ok := (WorkloadRule{Claims: claims}).OwnerClaim(); !ok {
		return E(Invalid,
			"anybody with a token from this issuer could log in: require the claim sub, repository_id (GitHub) or project_id (GitLab)").
			WithHint("for other platforms: unibusctl help workload-logins")
	}
	return nil
}

// OwnerClaim returns the claim of the rule that identifies the token's owner, so that a stranger on the same platform
// cannot match it. Every valid rule has one.
func (r WorkloadRule) OwnerClaim() (Claim, bool) {
	for _, name := range ownerClaims {
		if value := r.requiredValue(name); value != "" {
			return Claim{name, value}, true
		}
	}
	return Claim{}, false
}

// requiredValue returns the value that the rule requires for the named claim, or "" if it requires none.
func (r WorkloadRule) requiredValue(name string) string {
	for _, c := range r.Claims {
		if c.Name == name && c != anySubject {
			return c.Value
		}
	}
	return ""
}

// anySubject is a placeholder claim in stored rules that have none of the claims sub, repository_id and project_id. It
// requires nothing of a token.
var anySubject = Claim{Name: subjectClaim, Value: "unibus:any"}

func isCircleCIOrBuildkiteClaim(owner Claim) bool {
	return owner.Name == circleCIClaim || owner.Name == buildkiteClaim
}

// RequiredClaims returns the claims that a token must have, sorted by name: all but the placeholder of StoredClaims.
func (r WorkloadRule) RequiredClaims() []Claim {
	return slices.DeleteFunc(SortedClaims(r.Claims), func(c Claim) bool { return c == anySubject })
}

// StoredClaims returns the claims as they are stored in a user's record, sorted by name. If the rule identifies a
// CircleCI project or a Buildkite pipeline, the result includes the placeholder sub=unibus:any, which requires nothing.
func (r WorkloadRule) StoredClaims() []Claim {
	if owner, _ := r.OwnerClaim(); isCircleCIOrBuildkiteClaim(owner) {
		return SortedClaims(append(r.RequiredClaims(), anySubject))
	}
	return r.RequiredClaims()
}
