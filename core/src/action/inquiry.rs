//! Opens an inquiry.

use super::output::Output;
use crate::protocol::inquiry::{Inquiry, Question};
use crate::protocol::message::Action;
use crate::state::State;
use crate::state::inquiries::Purpose;
use crate::types::Span;

pub(crate) fn ask(state: &mut State, out: &mut Output, purpose: Purpose, question: Question, timeout: Span) {
    let timeout = timeout.min(state.config().instance_patience);
    let inquiry = Inquiry { id: state.ids.next_op(), question, asked: out.now, timeout };
    state.inquiries.open(purpose, inquiry.clone());
    out.act(Action::Ask(inquiry));
}
