package accessfile

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/bytesize"
)

// Retention limits what a durable room stores. A missing value is left unchanged in every version
// of the file, because a lower limit deletes messages.
type Retention struct {
	MaxBytes    string `yaml:"max_bytes,omitempty" json:"max_bytes,omitempty"`       // such as 64MiB
	MaxAge      string `yaml:"max_age,omitempty" json:"max_age,omitempty"`           // a duration, or unlimited
	MaxMessages string `yaml:"max_messages,omitempty" json:"max_messages,omitempty"` // a number, or unlimited
	MinAge      string `yaml:"min_age,omitempty" json:"min_age,omitempty"`           // a duration
	PurgeAfter  string `yaml:"purge_after,omitempty" json:"purge_after,omitempty"`   // a duration, or never
	State       *bool  `yaml:"state,omitempty" json:"state,omitempty"`               // a state room; fixed at its creation
	Jobs        *bool  `yaml:"jobs,omitempty" json:"jobs,omitempty"`                 // a job room; cannot be undone
}

// retentionLimit links one retention setting in a file to its field in the record.
type retentionLimit struct {
	name     string
	text     *string
	value    *int64
	zeroWord string // the word for 0, if that means no limit
	parse    func(string) (int64, error)
	format   func(int64) string
}

// retentionLimits pairs each numeric retention setting in file with its field in record, so that callers can convert in
// either direction.
func retentionLimits(file *Retention, record *bus.Retention) []retentionLimit {
	formatCount := func(n int64) string { return strconv.FormatInt(n, 10) }
	return []retentionLimit{
		{"max_bytes", &file.MaxBytes, &record.MaxBytes, "", parseSize, formatSize},
		{"max_age", &file.MaxAge, &record.MaxAgeSeconds, "unlimited", parseSeconds, FormatSeconds},
		{"max_messages", &file.MaxMessages, &record.MaxMessages, "unlimited", parseCount, formatCount},
		{"min_age", &file.MinAge, &record.MinAgeSeconds, "", parseSeconds, FormatSeconds},
		{"purge_after", &file.PurgeAfter, &record.ArchivedSeconds, "never", parseSeconds, FormatSeconds},
	}
}

// RetentionOf returns the access file form of a room's retention, with the defaults written out.
func RetentionOf(record bus.Retention) *Retention {
	file := new(Retention)
	record = record.WithDefaults()

	// Each limit points to a number in record, and to its text in file.
	for _, limit := range retentionLimits(file, &record) {
		*limit.text = limit.zeroWord // such as "unlimited", or "" to leave the setting out
		if *limit.value != 0 {
			*limit.text = limit.format(*limit.value)
		}
	}

	if record.State {
		file.State = new(true)
	}
	if record.Jobs {
		file.Jobs = new(true)
	}
	return file
}

// ApplyTo returns record with its limits overridden by those that are set in r. r may be nil.
func (r *Retention) ApplyTo(record bus.Retention) (_ bus.Retention, err error) {
	if r == nil {
		return record, nil
	}

	for _, limit := range retentionLimits(r, &record) {
		switch {
		case *limit.text == "": // not set in the file
		case limit.zeroWord != "" && (*limit.text == limit.zeroWord || *limit.text == "0"): // zeroWord, such as "unlimited", means no limit; so does 0, as in the command "room set"
			*limit.value = 0
		default:
			if *limit.value, err = limit.parse(*limit.text); err != nil {
				return record, fmt.Errorf("%s: %w", limit.name, err)
			}
		}
	}

	if r.State != nil {
		record.State = *r.State
	}
	if r.Jobs != nil {
		record.Jobs = *r.Jobs
	}
	return record, record.Validate()
}

// RetentionChanges describes each difference between two retention settings, such as "max_age 1d instead of 7d".
// deletes reports whether the change lowers a max_ limit, which may delete messages.
func RetentionChanges(from, to bus.Retention) (changes []string, deletes bool) {
	from = from.WithDefaults()
	to = to.WithDefaults()

	if from.State != to.State {
		changes = append(changes, fmt.Sprintf("state %t instead of %t", to.State, from.State))
	}
	if from.Jobs != to.Jobs {
		changes = append(changes, fmt.Sprintf("jobs %t instead of %t", to.Jobs, from.Jobs))
	}

	// Pair each numeric limit with its text, as the access file would show it.
	before := retentionLimits(RetentionOf(from), &from)
	after := retentionLimits(RetentionOf(to), &to)
	for i, newLimit := range after {
		if oldLimit := before[i]; *oldLimit.value != *newLimit.value {
			changes = append(changes, fmt.Sprintf("%s %s instead of %s", newLimit.name, *newLimit.text, *oldLimit.text))
			isLower := *newLimit.value != 0 && (*oldLimit.value == 0 || *newLimit.value < *oldLimit.value) // 0 means unlimited
			deletes = deletes || (isLower && strings.HasPrefix(newLimit.name, "max_"))
		}
	}
	return changes, deletes
}

func parseSeconds(s string) (int64, error) {
	d, err := bus.ParseSeconds(s)
	return int64(d / time.Second), err
}

func parseCount(s string) (int64, error) {
	n, err := strconv.ParseInt(s, 10, 64)
	if err != nil || n < 1 {
		return 0, fmt.Errorf("%.40q is neither a positive number nor the word unlimited", s)
	}
	return n, nil
}

var sizeUnits = []string{"KiB", "MiB", "GiB"}

func parseSize(s string) (int64, error) {
	n, err := bytesize.Parse(s, bytesize.MaxInJSON)
	if err != nil || n < 1 {
		return 0, fmt.Errorf("%.40q is not a size such as 64MiB", s)
	}
	return n, nil
}

// formatSize formats n in the largest unit that divides it exactly.
func formatSize(n int64) string {
	unit := ""
	for i := 0; i < len(sizeUnits) && n%1024 == 0; i++ {
		n /= 1024
		unit = sizeUnits[i]
	}
	return fmt.Sprint(n, unit)
}
