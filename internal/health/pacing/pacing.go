// Package pacing defines the setting that limits new client connections on an overloaded node. unibusctl reads it from
// nodes.env and passes it to the auth service.
package pacing

import (
	"fmt"
	"strconv"
)

// The values of the setting, other than a number.
const (
	Auto = "auto"
	Off  = "off"
)

// The range of rates, in new connections per second. unibus-pace.service enforces the same range.
const (
	MinRate = 20
	MaxRate = 10_000
)

// ParseRate parses the pacing setting, which is Auto, Off or a number. It returns the most new connections per second
// that a node may accept during an overload, or 0 for Off.
func ParseRate(setting string) (int, error) {
	switch setting {
	case Auto:
		return MaxRate, nil // the auth service finds out how many the node can handle
	case Off:
		return 0, nil
	}

	rate, err := strconv.Atoi(setting)
	if err != nil || rate < MinRate || rate > MaxRate {
		return 0, fmt.Errorf("must be auto, off, or a number of connections per second from %d to %d, not %q", MinRate, MaxRate, setting)
	}
	return rate, nil
}
