// Package upgrades tests upgrades from each released level, and the way back.
package upgrades
