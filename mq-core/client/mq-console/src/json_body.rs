//! Reads the JSON body of a request.
//!
//! axum's `Json<T>` compiles a whole parser for each `T`, and the console should add little to the size of `mq`. So all
//! bodies are parsed into a `Value`, and only the step from there to `T` is compiled for each type.

use aide::OperationInput;
use aide::generate::GenContext;
use aide::openapi::Operation;
use axum::Json;
use axum::extract::{FromRequest, Request};
use axum::response::{IntoResponse, Response};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::problem::ApiError;
use crate::state::AppState;

pub(crate) struct JsonBody<T>(pub(crate) T);

impl<T: DeserializeOwned> FromRequest<AppState> for JsonBody<T> {
    type Rejection = Response;

    async fn from_request(request: Request, _: &AppState) -> Result<Self, Response> {
        let Json(value) = Json::<Value>::from_request(request, &()).await.map_err(IntoResponse::into_response)?;
        T::deserialize(value).map(Self).map_err(|error| invalid_body(&error))
    }
}

fn invalid_body(error: &serde_json::Error) -> Response {
    ApiError::invalid(format!("the body does not fit this request: {error}")).into_response()
}

impl<T: JsonSchema> OperationInput for JsonBody<T> {
    fn operation_input(context: &mut GenContext, operation: &mut Operation) {
        Json::<T>::operation_input(context, operation);
    }
}
