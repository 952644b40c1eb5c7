// Command verify prints the pattern for go test -run that selects the tests of a tier or an area. It runs in the
// directory test.
package main

import (
	"flag"
	"fmt"
	"os"
	"strings"
)

func main() {
	tier := flag.String("pattern", "", "select the tests of this `TIER`")
	area := flag.String("area", "", "select the tests of this `AREA`")
	flag.Parse()
	tests, err := scanTests(".")
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	var names []string
	for _, d := range tests {
		if d.tier != "" && (d.tier == *tier || d.area == *area) {
			names = append(names, d.name)
		}
	}
	fmt.Printf("^(%s)$\n", strings.Join(names, "|"))
}
