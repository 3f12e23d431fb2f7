//! `/failsafe`: who could be asked for a promise, and the promise that a holder without a store asks of this member.

use super::{Answer, Api};
use crate::peer::failsafe::Request;
use axum::http::StatusCode;
use primacy_core::effect::Reply;
use primacy_postgres::format;
use serde_json::Value;

pub(super) fn parse(body: &[u8]) -> Result<Request, Answer> {
    format::check(body).map_err(|newer| Answer::text(StatusCode::BAD_REQUEST, newer.to_string()))?;
    format::decode(body).map_err(|_| {
        let expected =
            "expected a JSON object with scope, member, epoch, nonce, ttl and end, as agents send it";
        Answer::text(StatusCode::BAD_REQUEST, expected)
    })
}

impl Api {
    /// Patroni's code where the mode is off is 502.
    pub(super) fn failsafe(&self) -> Answer {
        if !self.settings.core.failsafe {
            return Answer::text(StatusCode::BAD_GATEWAY, "failsafe_mode is off");
        }
        let contents = self.directory.lock();
        let members =
            contents.members.iter().map(|(name, member)| (name.clone(), Value::from(member.api_url.clone())));
        Answer::json(StatusCode::OK, &Value::Object(members.collect()))
    }

    /// Has the node promise not to stand, if it can.
    pub(super) async fn promise(&self, body: &[u8]) -> Answer {
        let request = match parse(body) {
            Ok(request) => request,
            Err(answer) => return answer,
        };
        if (&request.scope, &request.member) != (&self.settings.scope, &self.settings.core.me) {
            let who = format!("this is {} of {}", self.settings.core.me, self.settings.scope);
            return Answer::text(StatusCode::CONFLICT, who);
        }
        match self.board.command(request.command()).await {
            Some(Reply::Promises(true)) => Answer::text(StatusCode::OK, request.accepted()),
            Some(_) => Answer::text(
                StatusCode::CONFLICT,
                "no promise: this member stands for election or has pledged, or knows of another reign",
            ),
            None => Answer::text(StatusCode::SERVICE_UNAVAILABLE, "the agent is about to exit"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::api;
    use super::*;
    use crate::status::StatusHandle;
    use primacy_core::{Command, Epoch, Lsn, Nonce, Span};

    #[tokio::test]
    async fn only_a_request_that_means_this_member_reaches_the_node() {
        let body = |scope: &str, member: &str| {
            format!(
                r#"{{"scope":"{scope}","member":"{member}","epoch":2,"nonce":18446744073709551615,"ttl":5000000,"end":9}}"#
            )
        };
        let (board, mut commands) = StatusHandle::new();
        let api = Api { board, ..api("") };
        let patronis =
            r#"{"name":"a","conn_url":"postgres://a:5432/postgres","api_url":"http://a:8008/patroni"}"#;
        for (refused, code) in [(body("x", "b"), 409), (body("y", "a"), 409), (patronis.to_owned(), 400)] {
            assert_eq!(api.promise(refused.as_bytes()).await.code.as_u16(), code, "{refused}");
        }
        let (epoch, nonce, ttl) = (Epoch(2), Nonce(u64::MAX), Span::secs(5));
        for (given, code) in [(true, 200), (false, 409)] {
            let asked = body("x", "a");
            let (answer, ()) = tokio::join!(api.promise(asked.as_bytes()), async {
                let (command, reply) = commands.recv().await.expect("a command");
                assert_eq!(command, Command::Promise { epoch, nonce, ttl, end: Lsn(9) });
                reply.send(Reply::Promises(given)).expect("somebody who waits");
            });
            assert_eq!(answer.code.as_u16(), code);
        }
    }

    #[test]
    fn where_the_mode_is_off_nobody_is_named() {
        assert_eq!(api("").failsafe().code, StatusCode::OK);
        let mut off = api("");
        std::sync::Arc::make_mut(&mut off.settings).core.failsafe = false;
        assert_eq!(off.failsafe().code, StatusCode::BAD_GATEWAY);
    }
}
