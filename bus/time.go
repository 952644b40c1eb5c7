package bus

import (
	"strconv"
	"strings"
	"time"
)

// timeLayouts are the accepted formats of a time, after its date and time are joined by a T.
var timeLayouts = []string{
	time.RFC3339, "2006-01-02T15:04:05Z0700",
	"2006-01-02T15:04Z07:00", "2006-01-02T15:04Z0700",
	time.DateOnly, "20060102",
}

// ParseTime parses a date, or a time with its zone: 2027-01-31, 2027-01-31T18:00Z or 2027-01-31 18:00:00+01:00. A date
// means midnight UTC. Command lines, access files and settings all use ParseTime, so they accept the same forms.
func ParseTime(s string) (time.Time, error) {
	text := strings.ToUpper(strings.TrimSpace(s))

	// If a space follows the 10-character date, as in the output of date(1), convert the text to RFC 3339.
	if len(text) > 11 && text[10] == ' ' {
		text = text[:10] + "T" + strings.ReplaceAll(strings.ReplaceAll(text[10:], " ", ""), "UTC", "Z")
	}

	for _, layout := range timeLayouts {
		if t, err := time.Parse(layout, text); err == nil {
			return t.UTC(), nil
		}
	}

	// Give a specific error if only the time zone is missing.
	for _, layout := range []string{"2006-01-02T15:04:05", "2006-01-02T15:04"} {
		if t, err := time.Parse(layout, text); err == nil {
			return time.Time{}, E(Invalid, "%s has no time zone: in UTC it is %s", QuoteInput(s),
				t.Format("2006-01-02T15:04:05Z"))
		}
	}
	return time.Time{}, E(Invalid, "%s is not a time such as 2027-01-31 or 2027-01-31T18:00Z", QuoteInput(s))
}

// ParseDuration parses a positive duration: 90m, 24h, or 30d for days of 24 hours.
func ParseDuration(s string) (time.Duration, error) {
	const maxDays = 36500 // a century; a time.Duration holds less than 300 years
	text := strings.TrimSpace(s)
	if days, ok := strings.CutSuffix(text, "d"); ok {
		if n, err := strconv.ParseUint(days, 10, 16); err == nil && n > 0 && n <= maxDays {
			return time.Duration(n) * 24 * time.Hour, nil
		}
	}

	d, err := time.ParseDuration(text)
	if err != nil || d <= 0 {
		return 0, E(Invalid, "%s is not a duration such as 90m, 24h or 30d", QuoteInput(s))
	}
	return d, nil
}

// ParseSeconds is like ParseDuration, but returns an error if the duration is not a whole number of seconds.
func ParseSeconds(s string) (time.Duration, error) {
	d, err := ParseDuration(s)
	if err == nil && d%time.Second != 0 {
		return 0, E(Invalid, "%s is refused: whole seconds only", QuoteInput(s))
	}
	return d, err
}

// BriefDuration formats a duration without trailing zero units: 2h, not 2h0m0s.
func BriefDuration(d time.Duration) string {
	s := d.String()
	if strings.HasSuffix(s, "m0s") {
		s = strings.TrimSuffix(s, "0s")
	}
	if strings.HasSuffix(s, "h0m") {
		s = strings.TrimSuffix(s, "0m")
	}
	return s
}
