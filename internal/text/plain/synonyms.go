package plain

import "slices"

// synonyms are names of commands that mean the same. Each group of commands has one of each row at most.
var synonyms = [][]string{{"list", "ls"}, {"rm", "remove", "delete"}, {"create", "add"}, {"rename", "mv"}, {"copy", "cp"}}

// Synonyms returns all names of the command that a word names, always in the same order. Any other word is its own
// only name.
func Synonyms(word string) []string {
	for _, row := range synonyms {
		if slices.Contains(row, word) {
			return row
		}
	}
	return []string{word}
}
