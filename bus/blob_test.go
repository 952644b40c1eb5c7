package bus

import "testing"

func TestBlobLimits(t *testing.T) {
	for text, want := range map[string]BlobLimits{
		"2GiB:1000": {2 << 30, 1000}, "24MiB:12": {24 << 20, 12}, "1MiB:1": {1 << 20, 1},
		"": {}, "2GiB": {}, "2GB:10": {}, "0MiB:1": {}, "1GiB:0": {}, "1GiB:1001": {}, "1GiB:1 ": {}, "-1GiB:1": {}, "01GiB:1": {}, "9999999GiB:1": {},
	} {
		got, err := ParseBlobLimits(text)
		if got != want || (err == nil) != (want != BlobLimits{}) {
			t.Errorf("%q: %+v %v", text, got, err)
		}
	}
}
