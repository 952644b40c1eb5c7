package accessfile

import (
	"bytes"
	"strings"
	"testing"
)

func TestEncodingInPartsGivesTheSameText(t *testing.T) {
	const n = 2*entriesPerPart + 1
	for name, text := range map[string]string{
		"only users": "users: {ann: {}}",
		"every section": "version: 3\nsso: {issuer: https://id.example, client: c, groups: {ops: {}}}\n" +
			"users:\n  '007': {}\n  z: {workload_logins: {ci: {issuer: ci, account: shop, claims: {sub: \"a\\n\\n\"}}}}\n" +
			repeatNumbered("  web-%d: {budget: %d}\n", n) +
			"rooms: {r10: {members: {z: owner}}, r9: {description: \"two\\nlines\"}, r8: {}}\n" +
			"accounts:\n  a10: {}\n  a9: {groups: {ops: full}}\n  web: {users: {z: full}}\n  shop:\n    groups: {ops: full}\n    users:\n" +
			repeatNumbered("      web-%d: {presets: [call:s%d]}\n", n) +
			"invites: [{handles: web-*, uses: 2}]\nissuers: {ci: {url: https://ci.example}}\n",
	} {
		f, err := Parse(strings.NewReader(text))
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		want, wantErr := encodeWhole(f)
		if got, err := f.Bytes(); err != nil || wantErr != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: got %d bytes and %v, want %d bytes and %v", name, len(got), err, len(want), wantErr)
		}
	}
}
