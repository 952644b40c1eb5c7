package natsperm

import (
	"slices"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
)

func isLookupMinted(r bus.AccountRights) bool {
	return Decide(ForCredential(r), bus.SubjectUse{Publish: true, Subject: "$JS.API.STREAM.NAMES"}).Allowed
}

// The presets that read a stream may look it up. The credential gains nothing else, and denies win.
func TestStreamLookup(t *testing.T) {
	for text, want := range map[string]bool{
		"preset consume:S/c":     true,
		"preset read-bucket:a":   true,
		"preset write-bucket:a":  true,
		"preset read-objects:a":  true,
		"preset write-objects:a": true,

		"preset publish:a, preset serve:a, preset call:a":  false,
		"preset read-bucket:*, pub a":                      false,
		"preset read-bucket:a, nopub $JS.API.STREAM.NAMES": false,
		"preset read-bucket:a, nopub $JS.API.*.*":          false,
		"preset read-bucket:a, nopub >":                    false,
		"preset read-bucket:a, mode extended":              false,
	} {
		r := rightsOfText(t, text)
		if got := isLookupMinted(r); got != want {
			t.Errorf("%s: the lookup is allowed: %t", text, got)
		}
		named, _ := r.Permissions()
		minted := lists.Filter(ForCredential(r).Publish.Allow, func(pattern string) bool { return pattern != bus.StreamLookupSubject })
		if !slices.Equal(minted, named.Allow) {
			t.Errorf("%s: the credential has %q", text, minted)
		}
	}
}

// A limited member looks streams up only if the group and the limits both allow it.
func TestStreamLookupWithinLimits(t *testing.T) {
	const allButLookup = "pub $JS.API.INFO, pub $JS.API.*.*.>, pub $JS.FC.>"
	reader := rightsOf(t, "preset read-bucket:a")
	for text, want := range map[string]bool{
		"mode full":             true,
		"nopub x":               true,
		"pub $JS.>":             true,
		"preset write-bucket:a": true,

		allButLookup + ", preset consume:S/c": true,
		allButLookup + ", nosub x":            false,
		allButLookup:                          false,
		"nopub $JS.API.STREAM.NAMES":          false,
		"mode subscribe-only":                 false,
	} {
		other := rightsOfText(t, text)
		for _, both := range []bus.AccountRights{Intersect(reader, other), Intersect(other, reader)} {
			if got := isLookupMinted(both); got != want {
				t.Errorf("with %s, the lookup is allowed: %t (%s)", text, got, both)
			}
			if !Includes(reader, both) || !Includes(other, both) || !Intersect(both, other).Equal(both) {
				t.Errorf("with %s, %s is no intersection", text, both)
			}
		}
	}
}
