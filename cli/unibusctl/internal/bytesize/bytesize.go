// Package bytesize parses sizes such as 64MiB in command-line flags and configuration files.
package bytesize

import (
	"errors"
	"strconv"
	"strings"
)

// MaxInJSON is the highest size for a field of the API. Larger numbers can lose digits in the JSON parsers of other languages.
const MaxInJSON = 1<<52 - 1

// The errors of Parse. Callers say in their own words what they expect.
var (
	ErrSyntax   = errors.New("not a size")
	ErrTooLarge = errors.New("size is too large")
)

// Parse returns the bytes, from 0 to highest, of a whole number with an optional unit. As in nats-server, KB, MB and GB mean the
// same as KiB, MiB and GiB.
func Parse(text string, highest int64) (int64, error) {
	digits, unit := cutUnit(text)
	n, err := strconv.ParseInt(digits, 10, 64)
	switch {
	case n < 0, errors.Is(err, strconv.ErrSyntax):
		return 0, ErrSyntax
	case err != nil, n > highest/unit:
		return 0, ErrTooLarge
	}
	return n * unit, nil
}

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
