// Package bytesize parses sizes such as 64MiB in command-line flags and configuration files.
package bytesize

import (
	"errors"
	"strconv"
	"strings"
)

// MaxInJSON is the largest size allowed in an API field. Larger numbers can lose digits in other languages' JSON
// parsers.
const MaxInJSON = 1<<52 - 1

// The errors that Parse returns. Callers explain in their own words what they expect.
var (
	ErrSyntax   = errors.New("not a size")
	ErrTooLarge = errors.New("size is too large")
)

// Parse converts a whole number with an optional unit, such as "64MiB", to bytes. The result must be between 0 and
// maxBytes. As in nats-server, KB, MB and GB mean the same as KiB, MiB and GiB.
func Parse(text string, maxBytes int64) (int64, error) {
	digits, unit := cutUnit(text)
	n, err := strconv.ParseInt(digits, 10, 64)
	switch {
	case n < 0, errors.Is(err, strconv.ErrSyntax):
		return 0, ErrSyntax
	case err != nil, n > maxBytes/unit:
		return 0, ErrTooLarge
	}
	return n * unit, nil
}

// cutUnit splits a size into its number and the bytes per unit, which is 1 if there is no unit.
func cutUnit(text string) (digits string, unit int64) {
	units := map[string]int64{
		"KB": 1 << 10, "KiB": 1 << 10,
		"MB": 1 << 20, "MiB": 1 << 20,
		"GB": 1 << 30, "GiB": 1 << 30,
	}

	for name, bytes := range units {
		if number, ok := strings.CutSuffix(text, name); ok {
			return strings.TrimSpace(number), bytes
		}
	}
	return text, 1
}
