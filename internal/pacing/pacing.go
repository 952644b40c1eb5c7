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

const (
	// ratePerCPU leaves a node time for its existing clients while it handles the logins.
	ratePerCPU = 50
	// maxUsefulCPUs caps the automatic rate, because nats-server handles parts of each login serially.
	maxUsefulCPUs = 16
)

// ParseRate parses the pacing setting, which is Auto, Off or a number. It returns how many new connections per second a
// node with that many CPUs accepts during an overload, or 0 for Off.
func ParseRate(setting string, cpus int) (int, error) {
	switch setting {
	case Auto:
		return ratePerCPU * min(cpus, maxUsefulCPUs), nil
	case Off:
		return 0, nil
	}

	rate, err := strconv.Atoi(setting)
	if err != nil || rate < MinRate || rate > MaxRate {
		return 0, fmt.Errorf("must be auto, off, or a number of connections per second from %d to %d, not %q", MinRate, MaxRate, setting)
	}
	return rate, nil
}
