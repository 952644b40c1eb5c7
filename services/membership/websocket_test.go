package main

import (
	"strings"
	"testing"
)

// An origin is stored as browsers send it. What is no origin, such as a pattern, is refused.
func TestParseOrigins(t *testing.T) {
	for text, want := range map[string]string{
		"": "", "HTTPS://App.example:443/, http://localhost:8080": "https://app.example http://localhost:8080",
		"*": "refused", "https://*.example": "refused", "app.example": "refused", "null": "refused",
		"https://app.example/page": "refused", "https://me@app.example": "refused",
	} {
		origins, err := parseOrigins(text)
		got := strings.Join(origins, " ")
		if err != nil {
			got = "refused"
		}
		if got != want {
			t.Errorf("%q: %s, want %s", text, got, want)
		}
	}
}
