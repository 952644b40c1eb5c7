package bytesize

import (
	"errors"
	"math"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]int64{
		"0": 0, "1000": 1000, "2KB": 2048, "2KiB": 2048, "64 MiB": 67108864, "64MB": 67108864, "3GB": 3221225472, "3GiB": 3221225472,
	} {
		if got, err := Parse(text, 3221225472); err != nil || got != want {
			t.Errorf("%q: %d, %v; want %d", text, got, err, want)
		}
	}
	for want, texts := range map[error][]string{
		ErrSyntax:   {"", "GB", "-1", "-1GB", "1.5GB", "1TB", "1G", "1gb", "1KBMB", "0x10", "1_000"},
		ErrTooLarge: {"3221225473", "4GB", "17179869184GB", "99999999999999999999"},
	} {
		for _, text := range texts {
			if got, err := Parse(text, 3221225472); !errors.Is(err, want) {
				t.Errorf("%q: %d, %v; want %v", text, got, err, want)
			}
		}
	}
}

// releasedRoomSize is how releases read --max-bytes, and max_bytes in an access file.
func releasedRoomSize(text string) (int64, bool) {
	digits, shift := text, 0
	for i, unit := range []string{"KiB", "MiB", "GiB"} {
		if d, ok := strings.CutSuffix(text, unit); ok {
			digits, shift = strings.TrimSpace(d), 10*(i+1)
		}
	}
	n, err := strconv.ParseInt(digits, 10, 53-shift)
	return n << shift, err == nil && n >= 0
}

// Each size that a release accepts keeps its value.
func FuzzReleasedSizesKeepTheirValues(f *testing.F) {
	for _, number := range []string{"0", "-0", "+7", "010", " 5\t", "1000000", "4194303", "4194304", "999999999", "4503599627370495"} {
		for _, unit := range []string{"", "KB", "KiB", "MB", "MiB", "GB", "GiB"} {
			f.Add(number + unit)
		}
	}
	ofAccounts := regexp.MustCompile(`^([0-9]{1,7})([MG])i?B$`)
	ofSettings := regexp.MustCompile(`^([0-9]{1,9})(?:([KMG])B)?$`)
	f.Fuzz(func(t *testing.T, text string) {
		check := func(want, highest int64) {
			if got, err := Parse(text, highest); err != nil || got != want {
				t.Errorf("%q: %d, %v; it was %d", text, got, err, want)
			}
		}
		if want, ok := releasedRoomSize(text); ok {
			check(want, MaxInJSON)
		}
		for _, pattern := range []*regexp.Regexp{ofAccounts, ofSettings} {
			if m := pattern.FindStringSubmatch(text); m != nil {
				n, _ := strconv.ParseInt(m[1], 10, 64)
				check(n<<map[string]int{"K": 10, "M": 20, "G": 30}[m[2]], math.MaxInt64)
			}
		}
	})
}
