package stream

import (
	"fmt"
	"slices"
	"testing"
)

// A list that comes in pages ends, and lacks none of the subjects that were there all the
// time, whatever is added or removed between two pages.
func TestAllPages(t *testing.T) {
	const pageSize = 5 * pageOverlap
	for name, change := range map[string]func(page int, subjects []string) []string{
		"nothing changes": func(_ int, subjects []string) []string { return subjects },
		"one more each time, at the front": func(page int, subjects []string) []string {
			return append([]string{fmt.Sprintf("a%06d", 999_999-page)}, subjects...)
		},
		"many are removed at the front": func(page int, subjects []string) []string {
			if page != 2 {
				return subjects
			}
			return slices.DeleteFunc(subjects, func(s string) bool { return s[0] == 'b' })
		},
	} {
		t.Run(name, func(t *testing.T) {
			var subjects, stays []string
			for i := range 2 * pageOverlap {
				subjects = append(subjects, fmt.Sprintf("b%06d", i))
			}
			for i := range 4 * pageSize {
				stays = append(stays, fmt.Sprintf("c%06d", i))
			}
			subjects = append(subjects, stays...)
			pages := 0
			got, err := allPages(func(offset int) ([]string, int, error) {
				if pages++; pages > 20 {
					return nil, 0, fmt.Errorf("page %d", pages)
				}
				subjects = change(pages, subjects)
				from := min(offset, len(subjects))
				return slices.Clone(subjects[from:min(from+pageSize, len(subjects))]), len(subjects), nil
			})
			if err != nil {
				t.Fatal(err)
			}
			if got = slices.DeleteFunc(got, func(s string) bool { return s[0] != 'c' }); !slices.Equal(got, stays) {
				t.Errorf("%d of %d subjects", len(got), len(stays))
			}
		})
	}
}
