package main

import (
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// escapedComma is a comma within a claim. A plain one separates the values of --claim, as of other flags, and scripts rely on that.
const escapedComma = `\,`

// parseClaimFlags reads the values of --claim. It warns of each that it splits, because a subject such as CN=a,O=b looks the same
// as two claims.
func parseClaimFlags(a *app, values []string) (claims []bus.Claim, _ error) {
	for _, value := range values {
		parts := splitClaims(value)
		for _, part := range parts {
			c, err := bus.ParseClaim(strings.TrimSpace(part))
			switch {
			case err != nil && len(parts) > 1:
				return nil, bus.E(bus.Invalid, "%w; write a comma within a value as %s", err, escapedComma)
			case err != nil:
				return nil, err
			}
			claims = append(claims, c)
		}
		if len(parts) > 1 {
			a.WarnAlways("--claim %s names %d claims. Repeat the flag for each, or write a comma within a value as %s",
				term.Quote(value), len(parts), escapedComma)
		}
	}
	return claims, nil
}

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

// formatClaimFlag returns the value of --claim from which parseClaimFlags reads c.
func formatClaimFlag(c bus.Claim) string { return strings.ReplaceAll(c.String(), ",", escapedComma) }
