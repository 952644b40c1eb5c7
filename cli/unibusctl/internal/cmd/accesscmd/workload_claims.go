package accesscmd

import (
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/wording"
)

// parseClaimFlags parses the values of --claim, each of which may hold several claims separated by commas. It warns
// about each value that it splits, because a subject such as CN=a,O=b looks the same as two claims.
func parseClaimFlags(a *cmdutil.App, values []string) (claims []bus.Claim, _ error) {
	for _, value := range values {
		parts := splitClaims(value)
		for _, part := range parts {
			c, err := bus.ParseClaim(strings.TrimSpace(part))
			switch {
			case err != nil && len(parts) > 1:
				return nil, bus.E(bus.Invalid, "%w; write a comma within a value as %s", err, cmdutil.EscapedComma)
			case err != nil:
				return nil, err
			}
			claims = append(claims, c)
		}

		if len(parts) > 1 {
			a.WarnAlways("--claim %s contains commas, so it was split into %d claims. Use a separate --claim for each, or write a literal comma as %s",
				wording.Quote(value), len(parts), cmdutil.EscapedComma)
		}
	}
	return claims, nil
}

// splitClaims splits value at its commas, except those escaped with a backslash, which it unescapes.
func splitClaims(value string) (parts []string) {
	for part := range strings.SplitSeq(value, ",") {
		if last := len(parts) - 1; last >= 0 && strings.HasSuffix(parts[last], `\`) {
			parts[last] = strings.TrimSuffix(parts[last], `\`) + "," + part
			continue
		}
		parts = append(parts, part)
	}
	return parts
}
