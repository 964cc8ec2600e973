package curvesnap

import (
	"strings"
	"testing"
)

func FuzzDecode(f *testing.F) {
	f.Add(`{"Code":"0","TotalCount":1,"Snapshots":[{"UUID":"u","File":"/v","Status":1,"SeqNum":2}],"TaskInfos":null}`)
	f.Add(`{"Code":"-8","Message":"File not exist.","UUID":""}`)
	f.Add(`{}`)
	f.Add(`<html>Bad Gateway</html>`)
	f.Fuzz(func(t *testing.T, body string) {
		answer, err := decode(strings.NewReader(body))
		if succeeded := answer.Code != nil && *answer.Code == OK; succeeded != (err == nil) {
			t.Errorf("%+v, %v", answer, err)
		}
	})
}
