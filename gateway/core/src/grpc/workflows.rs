//! The service `Workflows`: creation with generated ids, and calls that wait for a state. These take their own admission permits,
//! because they must not hold one while they wait.

use berth_shared::auth::Role;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::message::Consistency;
use tonic::{Request, Response, Status};

use super::call::Call;
use super::protobuf::workflows_server::Workflows;
use super::protobuf::{
    CommandResponse, CreateRequest, ExecuteRequest, ExecuteUntilRequest, GetUntilRequest, GetUntilResponse,
};
use super::service::{Service, execute_response, get_response, idempotency_key, in_history, session};
use super::status::Refusal;
use crate::nodes::Nodes;
use crate::operations::StateRequest;
use crate::operations::creation::Creation;
use crate::operations::problem::{Problem, ProblemCode};
use crate::operations::wait::Wait;

#[tonic::async_trait]
impl<N: Nodes> Workflows for Service<N> {
    async fn create(&self, request: Request<CreateRequest>) -> Result<Response<CommandResponse>, Status> {
        let call = Call::of(&request)?;
        let created = self.run_first(request.into_inner(), &call).await;
        self.finish(created, &call).await
    }

    async fn execute_until(&self, request: Request<ExecuteUntilRequest>) -> Result<Response<CommandResponse>, Status> {
        let call = Call::of(&request)?;
        let ExecuteUntilRequest { execute, until } = request.into_inner();
        let ran = self.run_until(execute.unwrap_or_default(), &until, None, &call).await;
        self.finish(ran, &call).await
    }

    async fn get_until(&self, request: Request<GetUntilRequest>) -> Result<Response<GetUntilResponse>, Status> {
        let call = Call::of(&request)?;
        let read = self.read_until(request.into_inner(), &call).await;
        self.finish(read, &call).await
    }
}

impl<N: Nodes> Service<N> {
    async fn run_first(&self, asked: CreateRequest, call: &Call) -> Result<Response<CommandResponse>, Refusal> {
        let CreateRequest { kind, prefix, command, arguments, idempotency_key: key, session, omit_state, until } =
            asked;
        let creation =
            Creation::choose_id(&self.operations.forward, &kind, &prefix, &call.principal, idempotency_key(&key)?)?;
        let id = creation.key.id().to_owned();
        let execute = ExecuteRequest { kind, id, command, arguments, session, omit_state, ..ExecuteRequest::default() };
        self.run_until(execute, &until, Some(&creation), call).await
    }

    async fn run_until(
        &self,
        asked: ExecuteRequest,
        until: &[String],
        creation: Option<&Creation>,
        call: &Call,
    ) -> Result<Response<CommandResponse>, Refusal> {
        let key = self.entity(&asked.kind, &asked.id, call, Role::Write)?;
        let permit = self.operations.entrance.admit()?;
        let wait = if until.is_empty() { None } else { Some(self.prepare_wait(&key, until, call).await?) };
        let omits_state = asked.omit_state;
        let asked = ExecuteRequest { omit_state: omits_state && wait.is_none(), ..asked };
        let mut executed = self.send_command(&key, asked, creation, call).await?;
        drop(permit);
        let is_met = match wait {
            Some(wait) => self.operations.waits.after_command(wait, &mut executed).await,
            None => true,
        };
        executed.state.take_if(|_| omits_state);
        let response = CommandResponse { executed: Some(execute_response(&key, &executed)), pending: !is_met };
        Ok(in_history(response, executed.history))
    }

    async fn read_until(&self, asked: GetUntilRequest, call: &Call) -> Result<Response<GetUntilResponse>, Refusal> {
        let key = self.entity(&asked.kind, &asked.id, call, Role::Read)?;
        let request = StateRequest {
            principal: &call.principal,
            key: &key,
            moment: None,
            consistency: Consistency::Linearizable,
            if_match: None,
            if_none_match: None,
            session: &session(&asked.session)?,
            time: self.left(call),
            traceparent: &call.passed_on,
        };
        let wait = self.prepare_wait(&key, &asked.until, call).await?;
        let (state, is_met) = self.operations.waits.read_until(wait, request).await?;
        let response = GetUntilResponse { found: Some(get_response(&key, &state)), pending: !is_met };
        Ok(in_history(response, state.history))
    }

    async fn prepare_wait<'a>(
        &self,
        key: &'a EntityKey,
        until: &[String],
        call: &'a Call,
    ) -> Result<Wait<'a>, Refusal> {
        let blame = |problem: Problem| match problem.code() {
            ProblemCode::Shared(Code::InvalidRequest) => Refusal::at("until")(problem),
            _ => problem.into(),
        };
        self.operations.waits.prepare(key, until, &call.principal, self.left(call)).await.map_err(blame)
    }
}
