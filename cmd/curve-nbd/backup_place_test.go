package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/textfile"
	"github.com/opencurve/curve-nbd/testkit/saved"
)

func TestCredentialsInBothStyles(t *testing.T) {
	for _, text := range []string{
		"export AWS_ACCESS_KEY_ID=id\nexport AWS_SECRET_ACCESS_KEY='s/+='",
		"[default]\r\naws_access_key_id = id\r\naws_secret_access_key = s/+=\r\n",
		"export AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=s/+=   # both\n",
		"\ufeffAWS_ACCESS_KEY_ID=\"id\" # backups\n\n  export AWS_SECRET_ACCESS_KEY=s/+=;\n",
		"export AWS_ACCESS_KEY_ID=id; export AWS_SECRET_ACCESS_KEY=s/+=",
	} {
		if got, err := parseCredentials(textfile.Decode([]byte(text))); err != nil || got.get(awsAccessKey) != "id" || got.get(awsSecretKey) != "s/+=" {
			t.Errorf("%q: %v, %v", text, got, err)
		}
	}
}

// The places are only described here: no request is made.
func TestNoLineOfASecretFileIsIgnoredSilently(t *testing.T) {
	const keys, local, other = "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=hidden\n", "http://127.0.0.1:9000", "http://127.0.0.1:9001"
	for _, c := range []struct {
		name, file, env, flag  string
		endpoint, region, says string
		refused                bool
	}{
		{name: "variables", file: keys + "AWS_ENDPOINT_URL=" + local + "\nAWS_DEFAULT_REGION=r", env: other, endpoint: local, region: "r"},
		{name: "a profile", file: "[default]\n" + keys + "endpoint_url = " + local + "\nregion = r", endpoint: local, region: "r"},
		{name: "the environment", file: keys + "# AWS_ENDPOINT_URL=" + local, env: other, endpoint: other},
		{name: "a flag", file: keys + "AWS_ENDPOINT_URL=" + local, flag: other, endpoint: other, says: "AWS_ENDPOINT_URL is ignored"},
		{name: "two names", file: keys + "AWS_ENDPOINT_URL=" + other + " AWS_ENDPOINT_URL_S3=" + local, endpoint: local, says: "AWS_ENDPOINT_URL is ignored"},
		{name: "an unknown name", file: keys + "PASSWORD=hidden", env: local, endpoint: local, says: "line 3"},
		{name: "no assignment", file: "hidden\n" + keys, env: local, endpoint: local, says: "line 1"},
		{name: "a variable", file: keys + "AWS_SESSION_TOKEN=$hidden", env: local, endpoint: local, says: "line 3"},
		{name: "an open quote", file: keys + `AWS_SESSION_TOKEN="hidden`, env: local, endpoint: local, says: "line 3"},
		{name: "a continued line", file: keys + `AWS_SESSION_TOKEN=hidden \`, env: local, endpoint: local, says: "line 3"},
		{name: "a dollar in single quotes", file: keys + "AWS_SESSION_TOKEN='$hidden'", env: local, endpoint: local},
		{name: "an empty endpoint", file: keys + "AWS_ENDPOINT_URL=", env: local, endpoint: local, says: "line 3"},
		{name: "a misspelt endpoint", file: keys + "S3_ENDPOINT=127.0.0.1:9000", refused: true, says: "line 3"},
		{name: "a bare URL", file: keys + local, refused: true, says: "line 3"},
		{name: "two secrets", file: keys + "AWS_SECRET_ACCESS_KEY=hidden2", refused: true, says: "line 3"},
		{name: "two profiles", file: "[a]\n" + keys + "[b]\nendpoint_url=" + local, refused: true, says: "line 5"},
	} {
		t.Run(c.name, func(t *testing.T) {
			for _, variable := range secretNames {
				t.Setenv(variable, "")
			}
			t.Setenv(awsEndpoint, c.env)
			path := filepath.Join(t.TempDir(), "s3.env")
			if err := os.WriteFile(path, []byte(c.file), 0o600); err != nil {
				t.Fatal(err)
			}
			var said strings.Builder
			var place *controlpb.BackupPlace
			app := &cli.App{Flags: placeFlags(), ErrWriter: &said, Action: func(ctx *cli.Context) (err error) {
				place, err = backupPlace(ctx, "s3://bucket/p")
				return err
			}}
			err := app.Run([]string{"test", "--secret-file", path, "--endpoint", c.flag})
			if err != nil {
				said.WriteString(err.Error())
			}
			if (err != nil) != c.refused || place.GetEndpoint() != c.endpoint || place.GetRegion() != c.region {
				t.Errorf("endpoint %q, region %q, error %v", place.GetEndpoint(), place.GetRegion(), err)
			}
			if text := said.String(); !strings.Contains(text, c.says) || c.says == "" && text != "" || strings.Contains(text, "hidden") {
				t.Errorf("it says %q, want %q", text, c.says)
			}
		})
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

func TestKeysAndSecretsAsTheyAreSaved(t *testing.T) {
	digits, dir := strings.Repeat("ab", 32), t.TempDir()
	for key, secret := range map[string]string{
		digits + "\n":                          "Access key ID,Secret access key\nid,s\n",
		"# nas\nexport KEY='" + digits + "'\n": "set AWS_ACCESS_KEY_ID=id\n$Env:AWS_SECRET_ACCESS_KEY=“s”\n",
	} {
		for form, key := range saved.Forms(key) {
			app := &cli.App{Flags: placeFlags(), Action: func(ctx *cli.Context) error {
				p, err := backupPlace(ctx, "s3://bucket/p")
				if string(p.GetKey()) != strings.Repeat("\xab", 32) || p.GetAccessKey() != "id" || p.GetSecretKey() != "s" {
					t.Errorf("%s: %v", form, p)
				}
				return err
			}}
			if err := errors.Join(os.WriteFile(dir+"/k", []byte(key), 0o600), os.WriteFile(dir+"/s", []byte(saved.Forms(secret)[form]), 0o600),
				app.Run([]string{"test", "--key-file", dir + "/k", "--secret-file", dir + "/s", "--endpoint", "http://127.0.0.1:9"})); err != nil {
				t.Errorf("%s: %v", form, err)
			}
		}
	}
}
