package sys

import "testing"

func TestVersionAllowed(t *testing.T) {
	for version, want := range map[string]bool{
		"2.15.3": true, "2.15.4": true, "2.15.10": true, "2.16.0": true, "3.0.0": true, "2.16.0-RC.1": true,
		"2.16.0-dev": true, "2.15.4-beta": true,
		"2.15.2": false, "2.15.0": false, "2.14.9": false, "2.14.99": false, "2.12.15": false, "1.99.99": false,
		"2.9.10": false, "0.0.0": false,
		"2.15.3-RC.1": false, "2.15.3-": false, "2.15.2-RC.9": false,
		"": false, "2.15": false, "2.16": false, "2.15.x": false, "v2.15.3": false, "-3.0.0": false, "2.-15.3": false,
		"2.+15.3": false, "2.15.3.1": false,
		" 2.15.3": false, "2.15.3\n": false, "2.99999999999999999999.0": false, "3": false, "-": false,
	} {
		if got := VersionAllowed(version); got != want {
			t.Errorf("VersionAllowed(%q) = %t, want %t", version, got, want)
		}
	}
}

// One older or unknown server is enough for a pattern to deliver more than it names.
func TestStrictWildcardsNeedEveryServer(t *testing.T) {
	for version, want := range map[string]bool{"2.15.4": true, "2.16.0": true, "2.15.3": false, "2.15.4-RC.1": false, "": false} {
		if got := hasStrictWildcards([]string{"n1", "n2"}, map[string]string{"n1": "2.15.4", "n2": version}); got != want {
			t.Errorf("with %q: %t", version, got)
		}
	}
}
