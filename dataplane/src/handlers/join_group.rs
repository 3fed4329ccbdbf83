//! JoinGroup: a member enters a rebalance of its group, and is answered once the next generation has begun.

use super::groups::{ask_about_members, authorize};
use crate::io::{Gather, Io};
use crate::messages::group::{
    GroupQuestion, Join, JoinAnswer, JoinRefusal, Name, Opaque, Protocol,
};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::later::{Handled, Later};
use crate::request::respond::{AnswerTo, respond_in_turns};
use crate::shard::services::Services;
use std::collections::HashSet;
use std::rc::Rc;
use wire::messages::join_group::{JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember};
use wire::{Array, ErrorCode, Uuid};

/// The first version whose clients come back with the id that they are given (KIP-394).
const ID_FIRST_VERSION: i16 = 4;
/// The first version in which a member without a protocol is told of none; before, its name was empty.
const NO_PROTOCOL_VERSION: i16 = 7;
/// The first version whose clients can be told that there is nothing to assign (KIP-814).
const SKIP_VERSION: i16 = 9;

/// Of its client's or instance's name, a member's id has so much: ids are kept for clients that never come back.
const NAMED_LETTERS_MAX: usize = 255;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=9;

/// The wait for the other members is deferred, so that it holds none of the memory in which their requests are read.
pub(crate) async fn handle<I: Io>(
    services: &Rc<Services<I>>,
    context: &RequestContext<'_>,
    request: &JoinGroupRequest<'_>,
    answer: &mut Gather,
) -> Result<Handled, RequestError> {
    if let Err(error) = authorize(&context.access, request.group_id) {
        encode(context.to, Err(JoinRefusal::nameless(error)), answer).await?;
        return Ok(Handled::Answered);
    }
    super::groups::report_owner(services, context, request.group_id).await;
    let id = new_id(services, context, request);
    let join = Box::new(owned(context, request, id));
    let (services, group, to) = (services.clone(), request.group_id.to_owned(), context.to);
    Ok(Handled::Later(Later::new(async move {
        let member_id = join.member_id.clone();
        let question = |call, group| GroupQuestion::Join(call, group, join);
        let joined: Result<JoinAnswer, ErrorCode> =
            ask_about_members(&services, &group, question).await;
        let joined = joined.unwrap_or_else(|error| Err(JoinRefusal::new(error, &member_id)));
        let mut answer = Gather::default();
        encode(to, joined, &mut answer).await?;
        Ok(answer)
    })))
}

async fn encode(to: AnswerTo, joined: JoinAnswer, answer: &mut Gather) -> Result<(), RequestError> {
    let members: Vec<JoinGroupResponseMember<'_>> = match &joined {
        Ok(joined) => {
            let members = joined.members.iter();
            let members = members.map(|member| JoinGroupResponseMember {
                member_id: &member.member_id,
                group_instance_id: member.instance_id.as_deref(),
                metadata: &member.metadata,
            });
            members.collect()
        }
        Err(_) => Vec::new(),
    };
    let response = match &joined {
        Ok(joined) => JoinGroupResponse {
            generation_id: joined.generation,
            protocol_type: joined.protocol_type.as_deref(),
            protocol_name: joined.protocol.as_deref(),
            leader: &joined.leader,
            skip_assignment: joined.skip_assignment,
            member_id: &joined.member_id,
            members: Array::from(&members),
            ..Default::default()
        },
        Err(refusal) => JoinGroupResponse {
            error_code: refusal.error as i16,
            protocol_name: (to.version < NO_PROTOCOL_VERSION).then_some(""),
            member_id: &refusal.member_id,
            ..Default::default()
        },
    };
    respond_in_turns(answer, to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

/// What a member is called that has no id yet: as its client or its instance, and unlike any other.
fn new_id<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &JoinGroupRequest<'_>,
) -> Name {
    let random = [services.io.random_u64(), services.io.random_u64()];
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&random[0].to_be_bytes());
    bytes[8..].copy_from_slice(&random[1].to_be_bytes());
    let own = request.group_instance_id.or(context.client_id);
    let own = own.unwrap_or_default().chars().take(NAMED_LETTERS_MAX);
    let own: String = own.collect();
    Name::from(format!("{own}-{:?}", Uuid(bytes)))
}

fn owned(context: &RequestContext<'_>, request: &JoinGroupRequest<'_>, new_id: Name) -> Join {
    let ms = |ms: i32| u64::try_from(ms).unwrap_or(0);
    let session_ms = ms(request.session_timeout_ms);
    let mut names = HashSet::new();
    let protocols = request.protocols.iter();
    let protocols = protocols.filter(|protocol| names.insert(protocol.name));
    Join {
        member_id: Name::from(request.member_id),
        new_id,
        instance_id: request.group_instance_id.map(Name::from),
        client_id: context.client_id.unwrap_or_default().to_owned(),
        client_host: format!("/{}", context.peer.address.ip()),
        session_ms,
        rebalance_ms: match context.version() {
            // It has no field for that.
            0 => session_ms,
            _ => ms(request.rebalance_timeout_ms),
        },
        protocol_type: Name::from(request.protocol_type),
        protocols: protocols
            .map(|protocol| Protocol {
                name: Name::from(protocol.name),
                metadata: Opaque::from(protocol.metadata),
            })
            .collect(),
        takes_id_first: context.version() >= ID_FIRST_VERSION,
        may_skip_assignment: context.version() >= SKIP_VERSION,
    }
}
