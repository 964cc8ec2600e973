package main

import (
	"strings"
	"testing"
)

func TestCredentialsInBothStyles(t *testing.T) {
	for _, text := range []string{
		"export AWS_ACCESS_KEY_ID=id\nexport AWS_SECRET_ACCESS_KEY='s/+='",
		"[default]\r\naws_access_key_id = id\r\naws_secret_access_key = s/+=\r\n",
	} {
		if got, err := parseCredentials(text); err != nil || got["AWS_ACCESS_KEY_ID"] != "id" || got["AWS_SECRET_ACCESS_KEY"] != "s/+=" {
			t.Errorf("%q: %v, %v", text, got, err)
		}
	}
}

func FuzzCredentials(f *testing.F) {
	f.Add("AWS_ACCESS_KEY_ID=a\nAWS_ACCESS_KEY_ID=")
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := parseCredentials(text + "hidden"); err != nil && strings.Contains(err.Error(), "hidden") {
			t.Error(err)
		}
	})
}
